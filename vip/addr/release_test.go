package addr

import (
	"log/slog"
	"slices"
	"testing"

	"headgate/test/kit/samples"
)

// After an upgrade, the state files that a release has written must still be readable.
func TestFilesOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		names := []string{"addresses.json", "flows.json"}
		if release != "0.4" {
			names = append(names, "loopback.json")
		}
		for _, name := range names {
			sample := release.HostFile(t, "run/vip/"+name)
			want := len(samples.Decode[stateFile](t, sample).Addresses)
			if owned, err := parseState(sample); err != nil || len(owned.list()) != want || want == 0 {
				t.Errorf("%s: got %v, %v; want %d addresses", name, owned, err, want)
			}
		}
	})
}

func TestInterfaceHistoryOfReleases(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.7", func(t *testing.T, release samples.Release) {
		history := loadInterfaceHistory(release.HostPath(t, "state/interfaces.json"), nil, slog.New(slog.DiscardHandler))
		if !slices.Equal(history.names, []string{"eth0"}) {
			t.Errorf("the interfaces are %q, want eth0", history.names)
		}
	})
}
