package drift

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[question], group.Message[answer]](t, "testdata/0.4/summary.txt")
}
