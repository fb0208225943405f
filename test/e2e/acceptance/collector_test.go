package acceptance

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/product"
	"headgate/test/kit/testlog"
)

// collector runs the OTLP receiver of the OpenTelemetry Collector (test/programs/testcollector), which prints each span as a line of JSON.
type collector struct {
	address string
	output  testlog.Buffer
}

type collectedSpan struct {
	Trace, ID, Parent, State, Name, Kind, Status string
	Start, End                                   time.Time
	Attributes, Resource                         map[string]any
}

func startCollector(t *testing.T) *collector {
	t.Helper()
	product.DependOnSources(t, "test/programs/testcollector")
	c := &collector{address: product.FreeAddress(t)}
	cmd := exec.Command(product.Program(t, "testcollector"), c.address)
	cmd.Stdout = &c.output
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	product.Must(t, err)
	product.Must(t, cmd.Start())
	t.Cleanup(func() {
		_ = input.Close() // the program exits when its input ends
		if err := cmd.Wait(); err != nil {
			t.Errorf("the collector: %v", err)
		}
	})
	return c
}

// spans returns the spans of the requests for a path and their child spans, in export order.
func (c *collector) spans(path string) []collectedSpan {
	var list []collectedSpan
	var requestSpanID string
	for line := range strings.Lines(c.output.String()) {
		var s collectedSpan
		if json.Unmarshal([]byte(line), &s) != nil {
			break // it is still being written
		}
		// Only the span of a request has a path. Its child spans follow it in the output.
		if s.Attributes["url.path"] == path {
			requestSpanID = s.ID
		}
		belongsToRequest := s.ID == requestSpanID || s.Parent == requestSpanID
		if requestSpanID != "" && belongsToRequest {
			list = append(list, s)
		}
	}
	return list
}

// awaitSpans waits until the spans for a path match one of the summaries in anyOf. A summary lists the span names, separated by ", ", with
// " !<error.type>" after a failed span. For example, "a, b !502" stands for the request's span a, with a child span b that failed with the
// error type 502.
//
// It then checks that the child spans lie within the request's span, in order and without overlap.
func (c *collector) awaitSpans(g *gateway, path string, anyOf ...string) []collectedSpan {
	g.t.Helper()
	var list []collectedSpan
	summary := &strings.Builder{}
	g.await(path+": "+strings.Join(anyOf, " or "), func() bool {
		summary.Reset()
		list = c.spans(path)
		for _, s := range list {
			fmt.Fprint(summary, ", ", s.Name)
			if s.Status == "Error" {
				fmt.Fprint(summary, " !", s.Attributes["error.type"])
			}
		}
		return slices.Contains(anyOf, strings.TrimPrefix(summary.String(), ", "))
	}, summary)
	root := list[0]
	previousEnd := root.Start
	for _, s := range list[1:] {
		if s.Trace != root.Trace {
			g.t.Errorf("the span %s belongs to another trace: %+v", s.ID, list)
		}
		if s.Start.Before(previousEnd) || s.End.Before(s.Start) || s.End.After(root.End) {
			g.t.Errorf("the span %s must follow the previous span and end within the first: %+v", s.ID, list)
		}
		previousEnd = s.End
	}
	return list
}

func (s collectedSpan) expectAttributes(t *testing.T, pairs ...string) {
	t.Helper()
	for _, pair := range pairs {
		if key, want, _ := strings.Cut(pair, "="); fmt.Sprint(s.Attributes[key]) != want {
			t.Errorf("the span %q lacks %s: %v", s.Name, pair, s.Attributes)
		}
	}
}
