package addr

import (
	"testing"

	"headgate/test/kit/samples"
)

// After an upgrade, the state files that release 0.4 has written must still be readable. Each sample lists one address.
func TestFilesOfRelease04(t *testing.T) {
	for _, name := range []string{"addresses.json", "flows.json"} {
		sample := samples.File(t, "../../test/e2e/upgrade/testdata/0.4/run/vip/"+name)
		samples.Decode[stateFile](t, sample) // fails the test if a field of the sample has since been renamed or removed
		if owned, err := parseState(sample); err != nil || len(owned.list()) != 1 {
			t.Errorf("%s: got %v, %v; want one address", name, owned, err)
		}
	}
}
