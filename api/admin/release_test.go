package admin

import (
	"testing"

	"headgate/test/kit/samples"
)

// During an upgrade, the new VIP process and `headgate status --wait` can talk to the daemon of the earlier release.
func TestMessagesOfReleases(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		samples.DecodeExchanges[GradeReport, GradeReport](t, release.Path("grade.txt"))
		samples.DecodeMessages[Status](t, release.Path("status.txt"), "response")
	})
}
