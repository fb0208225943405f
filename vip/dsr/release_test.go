package dsr

import (
	"testing"

	"headgate/test/kit/samples"
)

func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[question, answer](t, "testdata/0.4/direct.txt")
	samples.DecodeExchanges[question, answer](t, "testdata/0.4/pins.txt")
}
