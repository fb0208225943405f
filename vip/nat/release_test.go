package nat

import (
	"testing"

	"headgate/test/kit/samples"
)

// After an upgrade, the process must still be able to read the state file in which release 0.4 has recorded its changes to sysctls.
func TestReadsStateFileOfRelease04(t *testing.T) {
	// Decode is an assertion: it fails the test if a value of the file is lost by decoding and encoding it again.
	samples.Decode[sysctlChanges](t, samples.File(t, "../../test/e2e/upgrade/testdata/0.4/run/vip/settings.json"))
}
