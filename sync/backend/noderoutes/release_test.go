package noderoutes

import (
	"bytes"
	"testing"

	"headgate/test/kit/samples"
)

// An upgrade restarts the daemon and the VIP process one after the other, so each must understand the other's earlier release.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	for _, request := range samples.Messages(t, samples.Previous.Path("routes.txt"), "request") {
		samples.DecodeLines[line](t, request)
		if _, err := readDesired(bytes.NewReader(request)); err != nil {
			t.Errorf("%q: %v", request, err)
		}
	}
	for _, response := range samples.Messages(t, samples.Previous.Path("routes.txt"), "response") {
		samples.DecodeLines[line](t, response)
		if _, err := readObserved(bytes.NewReader(response)); err != nil {
			t.Errorf("%q: %v", response, err)
		}
	}
}

func TestFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeLines[line](t, release.HostFile(t, "state/routes.jsonl"))
	})
}
