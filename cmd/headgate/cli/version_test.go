package cli

import (
	"runtime/debug"
	"slices"
	"testing"
)

func TestABuildWithoutLinkerFlagsDerivesItsVersion(t *testing.T) {
	const checkout, archive = "1.2.3\n$Format:%ct %H$\n", "1.2.3\r\n1700000000 aaaaaaaaaaaaaaaaaaaa\r\n"
	commit := []debug.BuildSetting{{Key: "vcs.time", Value: "2027-01-01T00:00:00Z"}, {Key: "vcs.revision", Value: "0123456789abcdef0123"}}
	edited := slices.Concat(commit, []debug.BuildSetting{{Key: "vcs.modified", Value: "true"}})
	for name, c := range map[string]struct {
		file     string
		settings []debug.BuildSetting
		want     string
	}{
		"a clone":                          {checkout, commit, "1.2.3+1798761600.g0123456789ab"},
		"an edited clone":                  {checkout, edited, "1.2.3+1798761600.g0123456789ab.dirty"},
		"an archive":                       {archive, nil, "1.2.3+1700000000.gaaaaaaaaaaaa"},
		"an archive in another repository": {archive, commit, "1.2.3+1700000000.gaaaaaaaaaaaa"},
		"a copy of the files":              {checkout, nil, "1.2.3"},
	} {
		if got := deriveVersion(c.file, c.settings); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
