package arch

import (
	"path"
	"regexp"
	"slices"
	"testing"
)

// Some folders in test/ are separate Go modules. If they use client-go, they must require the same library versions as the main
// module, so that they share its build cache. A single different version among client-go's dependencies recompiles all Kubernetes
// types, which takes minutes.
func TestModulesOfTestsShareTheVersionsOfLibraries(t *testing.T) {
	// client-go does not depend on these libraries, so their versions may differ.
	notBeneath := []string{"github.com/godbus/dbus/v5", "github.com/mdlayher/netlink"}
	ours := requirements(read(t, "go.mod"))
	for _, f := range files(t, func(name string) bool { return path.Base(name) == "go.mod" && within(name, "test") }) {
		theirs := requirements(f.text)
		if theirs["k8s.io/client-go"] == "" {
			continue
		}
		for module, version := range theirs {
			if want := ours[module]; want != "" && want != version && !slices.Contains(notBeneath, module) {
				t.Errorf("%s requires %s %s, but the main go.mod requires %s: raise the lower one with go get", f.path, module, version, want)
			}
		}
	}
}

// requiredVersions parses the require blocks of a go.mod file into a map from module path to version.
func requirements(goMod string) map[string]string {
	versions := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\t(\S+) (v\S+)`).FindAllStringSubmatch(goMod, -1) {
		versions[m[1]] = m[2]
	}
	return versions
}
