package nginxproc

import (
	"regexp"
	"testing"
)

// FuzzParseVersion checks that a version parsed from `nginx -V` always has the form X.Y.Z, because the version decides which
// directives nginx.conf may use. After an error, the result must be the zero value.
func FuzzParseVersion(f *testing.F) {
	f.Add(debianVersion)
	f.Add(openRestyVersion)
	f.Add("nginx version: nginx/1.22.1\nconfigure arguments: --modules-path='/a b' --add-module=../ngx_lua-0.10")
	f.Add("nginx version: nginx/99999999999999999999.0.0")
	f.Add("")
	versionPattern := regexp.MustCompile(`^[0-9]+\.[0-9]+\.[0-9]+$`)
	f.Fuzz(func(t *testing.T, text string) {
		info, err := parseBuildInfo(text)
		if err == nil && !versionPattern.MatchString(info.version) {
			t.Errorf("version %q", info.version)
		}
		if err != nil && info != (buildInfo{}) {
			t.Errorf("got an error together with the result %+v", info)
		}
	})
}
