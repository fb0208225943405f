package metric

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
)

func TestATableYieldsTheScrapeAndTheReference(t *testing.T) {
	buckets := NewBuckets(1, 1)
	buckets.Observe(3)
	length := Gauge("length", "Length.", func(n float64) float64 { return n })
	table := Table[float64]{
		length,
		CounterVec("sent_total", "Sent.", []string{"peer", "result"}, func(n float64, emit Emit) { emit(2*n, "edge-1", "ok") }),
		Histogram("wait", "Wait.", func(float64) *Buckets { return buckets }),
	}
	reads := 0
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(table.Collector(func() float64 {
		reads++
		return 7
	}))
	families, err := registry.Gather()
	if err != nil || reads != 1 {
		t.Fatalf("the scrape read its source %d times, and returned the error %v", reads, err)
	}
	var scrape strings.Builder
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(&scrape, family); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range []string{
		"length 7", "# TYPE sent_total counter", `sent_total{peer="edge-1",result="ok"} 14`, "wait_sum 3",
	} {
		if !strings.Contains(scrape.String(), "\n"+line+"\n") {
			t.Errorf("the scrape lacks %q:\n%s", line, &scrape)
		}
	}
	wantDocs := []Doc{
		{Name: "length", Kind: "gauge", Help: "Length."},
		{Name: "sent_total", Kind: "counter", Label: "peer, result", Help: "Sent."},
		{Name: "wait", Kind: "histogram", Help: "Wait."},
	}
	if got := table.Docs(); !slices.Equal(got, wantDocs) {
		t.Errorf("got the docs %v, want %v", got, wantDocs)
	}
}
