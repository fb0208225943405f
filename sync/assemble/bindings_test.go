package assemble

import (
	"os"
	"path/filepath"
	"testing"
)

func TestBindingsOutlastARebootButNotTheirExpiry(t *testing.T) {
	p := Paths{ProxyDir: t.TempDir(), Bodies: t.TempDir()}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	expect := func(folder, want string) {
		t.Helper()
		if got, _ := os.ReadFile(filepath.Join(folder, bindingsFile)); string(got) != want {
			t.Fatalf("got the bindings %q, want %q", got, want)
		}
	}
	must(RestoreBindings(p, Account{}))
	must(os.WriteFile(filepath.Join(p.ProxyDir, bindingsFile), []byte("first"), 0o600))
	must(SaveBindings(p))

	p.ProxyDir = t.TempDir()
	must(SaveBindings(p)) // a stop without a start
	must(RestoreBindings(p, Account{}))
	expect(p.ProxyDir, "first")

	must(os.WriteFile(filepath.Join(p.ProxyDir, bindingsFile), []byte("newer"), 0o600))
	must(RestoreBindings(p, Account{}))
	expect(p.ProxyDir, "newer")

	must(os.Remove(filepath.Join(p.ProxyDir, bindingsFile)))
	must(SaveBindings(p))
	expect(p.Bodies, "")
}

func TestSavingBindingsFollowsNoLinkOutOfTheWorkersFolder(t *testing.T) {
	p := Paths{ProxyDir: t.TempDir(), Bodies: t.TempDir()}
	secret := filepath.Join(t.TempDir(), "secret")
	for _, err := range []error{
		RestoreBindings(p, Account{}), os.WriteFile(secret, []byte("x"), 0o600), os.Symlink(secret, filepath.Join(p.ProxyDir, bindingsFile)),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := SaveBindings(p); err == nil {
		t.Error("the link was followed")
	}
}
