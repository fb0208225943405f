package nat

import (
	"testing"

	"headgate/test/kit/samples"
)

func TestFileOfRelease04(t *testing.T) {
	samples.Decode[changes](t, samples.File(t, "../../test/e2e/upgrade/testdata/0.4/run/vip/settings.json"))
}
