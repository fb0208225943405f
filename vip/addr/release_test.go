package addr

import (
	"testing"

	"headgate/test/kit/samples"
)

func TestFileOfRelease04(t *testing.T) {
	sample := samples.File(t, "../../test/e2e/upgrade/testdata/0.4/run/vip/addresses.json")
	samples.Decode[stateFile](t, sample)
	if owned, err := parse(sample); err != nil || len(owned.list()) != 1 {
		t.Errorf("got %v, %v; want one address", owned, err)
	}
}
