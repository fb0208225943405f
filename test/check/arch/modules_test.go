package arch

import (
	"path"
	"regexp"
	"slices"
	"testing"
)

// One other version of a library beneath client-go compiles all of Kubernetes' types again, which takes minutes.
func TestModulesOfTestsShareTheVersionsOfLibraries(t *testing.T) {
	notBeneath := []string{"github.com/godbus/dbus/v5", "github.com/mdlayher/netlink"}
	ours := requirements(read(t, "go.mod"))
	for _, f := range files(t, func(name string) bool { return path.Base(name) == "go.mod" && within(name, "test") }) {
		theirs := requirements(f.text)
		if theirs["k8s.io/client-go"] == "" {
			continue
		}
		for module, version := range theirs {
			if want := ours[module]; want != "" && want != version && !slices.Contains(notBeneath, module) {
				t.Errorf("%s requires %s %s, and go.mod %s: raise the lower one with go get", f.path, module, version, want)
			}
		}
	}
}

func requirements(goMod string) map[string]string {
	versions := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\t(\S+) (v\S+)`).FindAllStringSubmatch(goMod, -1) {
		versions[m[1]] = m[2]
	}
	return versions
}
