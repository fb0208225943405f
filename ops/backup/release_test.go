package backup

import (
	"bytes"
	"crypto/tls"
	"os"
	"testing"

	"headgate/test/kit/samples"
)

// An archive that release 0.4 wrote must still restore completely on a fresh host with the same name and address.
func TestABackupOfRelease04IsRestored(t *testing.T) {
	const folder = "../../test/e2e/upgrade/testdata/0.4/"
	archive, err := Read(bytes.NewReader(samples.File(t, folder+"backup.tar.gz")))
	must(t, err)
	fresh := newHost(t, "edge1", "eth0", "192.0.2.1/24")
	if os.Geteuid() != 0 { // Only root can create files that root owns, so assign all entries to the current user.
		currentUser := backUp(t, fresh).Entries[0].Owner
		for i := range archive.Entries {
			archive.Entries[i].Owner = currentUser
		}
	}
	if plan, _ := restore(t, fresh, archive, Options{}); plan.FromPartner || len(plan.Changes) > 0 {
		t.Errorf("want the same host and an unchanged configuration; FromPartner: %t, changes: %q", plan.FromPartner, plan.Changes)
	}
	restored := filesOf(t, fresh)
	for _, e := range archive.Entries {
		if content, found := restored[e.Path]; !e.isFolder() && (!found || checksum([]byte(content)) != e.SHA256) {
			t.Errorf("%s is missing or differs", e.Path)
		}
	}
	_, err = tls.X509KeyPair([]byte(restored["/var/lib/headgate/default.crt"]), []byte(restored["/var/lib/headgate/default.key"]))
	must(t, err)
}
