package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// The check of the files in the ACME settings reports four mistakes: an empty CA file, a DNS hook that does not exist, a key file for
// external account binding (EAB) that holds more than the key, and a TSIG key that every user can read.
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
	says(t, r) // no findings: ACME is off until an email address is set
	a.Email = "ops@example.com"
	r.acmeFiles(t.Context())
	// Each string describes one finding and starts with its verdict. "…" stands for omitted text.
	says(t, r, "fail acme.caFile: ", "fail acme.dns.hook: …no such file", "fail acme.eab.keyFile: …the credential and nothing else", "warn …tsig.key holds a credential and may be read by others")
}
