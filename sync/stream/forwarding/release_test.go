package forwarding

import (
	"bytes"
	"testing"

	"headgate/test/kit/samples"
)

// An upgrade restarts the daemon and the VIP process one after the other, so each must understand the other's earlier release.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	for _, label := range []string{"request", "response"} {
		for _, message := range samples.Messages(t, samples.Previous.Path("services.txt"), label) {
			samples.DecodeLines[line](t, message)
			if _, err := readLines(bytes.NewReader(message)); err != nil {
				t.Errorf("%q: %v", message, err)
			}
		}
	}
}

func TestFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeLines[line](t, release.HostFile(t, "state/services.jsonl"))
	})
}
