package traffic

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

const firstFormat samples.Release = "1.2"

// The counts of release 1.2 have another layout. Hosts of the two releases must do without each other's traffic, and say why.
func TestMessagesOfThePreviousReleaseAreRefused(t *testing.T) {
	file := firstFormat.Path("traffic.txt")
	var meter Meter
	meter.Add(atSecond(1), encodeRecord(1, "a.test", 1, 0))
	for _, sample := range samples.Messages(t, file, "request") {
		response := meter.statsResponse(samples.Decode[group.Message[statsRequest]](t, sample).Head)
		if response.Error != errOtherFormat.Error() || len(response.Body) > 0 {
			t.Errorf("the request %q got %+v, want only an error", sample, response)
		}
	}
	for _, sample := range samples.Messages(t, file, "response") {
		g := &Group{Meter: new(Meter), Host: "new", Channel: recordedHost(sample), DownHosts: noneDown}
		all := g.Traffic(t.Context(), 10)
		if all.Hosts[1].Unavailable != errOtherFormat.Error() || all.Now.Requests > 0 || len(all.Busiest) > 0 {
			t.Errorf("the response %q was counted: %+v", sample, all)
		}
	}
}

// recordedHost is a group whose only other host always sends this response.
type recordedHost []byte

func (recordedHost) Members(context.Context) ([]string, error) { return []string{"old"}, nil }

func (h recordedHost) Call(context.Context, string, []byte) ([]byte, error) { return h, nil }

func TestFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		text := release.HostFile(t, "run/admin/traffic.json")
		stored, err := parseHistory(text)
		steps := stored.Steps
		var requests, timed uint32
		for _, s := range steps {
			requests += s.Counts.Requests
			for _, n := range s.Counts.Durations {
				timed += n
			}
		}
		if err != nil || len(steps) != bytes.Count(text, []byte(`"Number"`)) || timed != requests {
			t.Errorf("%d steps have %d requests and %d durations: %v", len(steps), requests, timed, err)
		}
	})
}

func TestLongRequestsInAFileOfTheFirstFormat(t *testing.T) {
	const text = `[{"Number":7,"Counts":{"Requests":10,"Durations":[1,0,0,0,0,0,0,0,0,0,0,9],"LongDurations":[4,2,1]}}]`
	stored, err := parseHistory([]byte(text))
	want := step{Number: 7, Counts: counts{Requests: 10, Durations: [buckets]uint32{0: 1, bucket10To30s: 2, 4, 2, 1}}}
	if err != nil || !slices.Equal(stored.Steps, []step{want}) {
		t.Errorf("got %+v, %v", stored, err)
	}
	if steps, err := parseHistory([]byte(`{"format":3,"steps":[{"Number":7}]}`)); err == nil {
		t.Errorf("a later format was read as %+v", steps)
	}
}

// An upgrade leaves nginx running, so the new daemon fetches the failures that the Lua code of the earlier release has queued.
func TestProxyReportsOfThePreviousRelease(t *testing.T) {
	file := firstFormat.Path("reports.txt")
	failures := samples.Messages(t, file, "failures")[0]
	if got, want := len(decodeFailures(failures)), bytes.Count(failures, []byte(`"reason"`)); got != want {
		t.Errorf("decoded %d groups of failures, want %d", got, want)
	}
}
