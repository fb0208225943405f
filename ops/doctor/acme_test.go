package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestTheFilesOfACME(t *testing.T) {
	root := host(t, map[string]string{"root.pem": "", "eab.key": "two words", "tsig.key": "a2V5\n"})
	r := subject(t, root)
	a := &r.Config.ACME
	a.CAFile, a.DNS.Hook = filepath.Join(root, "root.pem"), filepath.Join(root, "hook")
	a.EAB.KeyFile, a.DNS.RFC2136.KeyFile = filepath.Join(root, "eab.key"), filepath.Join(root, "tsig.key")
	if err := errors.Join(os.Chmod(a.EAB.KeyFile, 0o600), os.Chmod(a.DNS.RFC2136.KeyFile, 0o644)); err != nil {
		t.Fatal(err)
	}
	r.acmeFiles(t.Context())
	says(t, r)
	a.Email = "ops@example.com"
	r.acmeFiles(t.Context())
	says(t, r, "fail acme.caFile: ", "fail acme.dns.hook: …no such file", "fail acme.eab.keyFile: …the credential and nothing else", "warn …tsig.key holds a credential and may be read by others")
}
