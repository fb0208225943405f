package auth

import (
	"crypto/sha256"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"headgate/api"
)

func open(dir string) *Keyring { return Open(dir, slog.New(slog.DiscardHandler)) }

// assertValidAs checks whether the keyring accepts the issued secret as a credential of the given kind.
func expect(t *testing.T, k *Keyring, kind Kind, i Issued, valid bool) {
	t.Helper()
	if _, ok := k.Check(kind, i.Secret); ok != valid {
		t.Errorf("%s %s as a %s: valid is %t", i.Kind, i.Name, kind, ok)
	}
}

func TestCredentialsExpireAndKeepToTheirKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := open(t.TempDir())
		token, _ := k.CreateToken(TokenRequest{"ci", Grant{api.Admin, 60}}, "root") // valid for 60 s
		ofToken, _ := k.LogIn(token.Secret)
		used, _ := k.CreateLink(Grant{Role: api.Viewer}, "root")
		unused, _ := k.CreateLink(Grant{Role: api.Viewer}, "root")
		ofLink, _ := k.Redeem(used.Secret)
		expect(t, k, Session, ofToken, true)
		expect(t, k, Token, ofLink, false)
		expect(t, k, Session, unused, false)
		time.Sleep(linkLifetime) // advances synctest's fake clock
		expect(t, k, Token, token, false)
		expect(t, k, Session, ofToken, false)
		expect(t, k, link, unused, false)
		expect(t, k, Session, ofLink, true)
		time.Sleep(SessionLifetime) // advances the fake clock again
		expect(t, k, Session, ofLink, false)
	})
}

// Too many logins with one token must evict only that token's oldest session. Changing the token's role must end its sessions.
func TestATokenDisplacesOnlyItsOwnSessions(t *testing.T) {
	k := open(filepath.Join(t.TempDir(), "missing")) // sessions must work even if they cannot be saved
	_, token := mint(Credential{}, 0)
	k.Configure(map[string]Credential{hashOf(token.Secret): {Name: "wall", Role: api.Admin}})
	code, _ := k.CreateLink(Grant{Role: api.Admin}, "root")
	ofLink, _ := k.Redeem(code.Secret)
	first, _ := k.LogIn(token.Secret)
	var last Issued
	for range mostSessions {
		last, _ = k.LogIn(token.Secret)
	}
	expect(t, k, Session, ofLink, true)
	expect(t, k, Session, first, false)
	expect(t, k, Session, last, true)
	k.Configure(map[string]Credential{hashOf(token.Secret): {Name: "wall", Role: api.Viewer}})
	expect(t, k, Session, last, false)
}

func TestWhatLetsNobodyIn(t *testing.T) {
	dir := t.TempDir()
	k := open(dir)
	for _, weak := range []string{"", "test"} {
		k.Configure(map[string]Credential{fmt.Sprintf("%x", sha256.Sum256([]byte(weak))): {Role: api.Admin}})
		expect(t, k, Token, Issued{Secret: weak}, false)
	}
	token, _ := k.CreateToken(TokenRequest{"ci", Grant{Role: api.Admin}}, "root")
	// A duplicate name, an invalid name, a role that tokens cannot have, and a negative lifetime.
	for _, r := range []TokenRequest{{"ci", Grant{Role: api.Admin}}, {"a b", Grant{Role: api.Admin}}, {"x", Grant{Role: api.Local}}, {"x", Grant{api.Admin, -1}}} {
		if _, err := k.CreateToken(r, "root"); err == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
	expect(t, open(dir), Token, token, true)
	if err := os.Truncate(k.file, 50); err != nil {
		t.Fatal(err)
	}
	expect(t, open(dir), Token, token, false)
}

func TestATokenForMetricsOpensNoSession(t *testing.T) {
	k := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	token, err := k.CreateToken(TokenRequest{Name: "prometheus", Grant: Grant{Role: api.Metrics}}, "root")
	if _, opened := k.LogIn(token.Secret); err != nil || opened {
		t.Errorf("a session is opened: %t, %v", opened, err)
	}
	if _, err := k.CreateLink(Grant{Role: api.Metrics}, "root"); err == nil {
		t.Error("a link is issued")
	}
}
