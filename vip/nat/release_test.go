package nat

import (
	"testing"

	"headgate/test/kit/samples"
)

// After an upgrade, the process must still be able to read the state file in which a release has recorded its changes to sysctls.
func TestReadsStateFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		// Decode is an assertion: it fails the test if a value of the file is lost by decoding and encoding it again.
		samples.Decode[sysctlChanges](t, release.HostFile(t, "run/vip/settings.json"))
	})
}
