package admin

import (
	"testing"

	"headgate/test/kit/samples"
)

// During an upgrade, the new VIP process and `headgate status --wait` can talk to the daemon of the earlier release.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[GradeReport, GradeReport](t, samples.Previous.Path("grade.txt"))
	samples.DecodeMessages[Status](t, samples.Previous.Path("status.txt"), "response")
}
