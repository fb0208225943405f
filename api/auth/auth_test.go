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

func openKeyring(dir string) *Keyring { return Open(dir, slog.New(slog.DiscardHandler)) }

// assertValidAs checks whether the keyring accepts the issued secret as a credential of the given kind.
func assertValidAs(t *testing.T, keyring *Keyring, kind Kind, issued Issued, wantValid bool) {
	t.Helper()
	if _, ok := keyring.Check(kind, issued.Secret); ok != wantValid {
		t.Errorf("%s %s as a %s: valid is %t", issued.Kind, issued.Name, kind, ok)
	}
}

func TestCredentialsExpireAndAreBoundToTheirKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keyring := openKeyring(t.TempDir())
		token, _ := keyring.CreateToken(TokenRequest{"ci", Grant{api.Admin, 60}}, "root") // valid for 60 s
		tokenSession, _ := keyring.LogIn(token.Secret)
		usedLink, _ := keyring.CreateLink(Grant{Role: api.Viewer}, "root")
		unusedLink, _ := keyring.CreateLink(Grant{Role: api.Viewer}, "root")
		linkSession, _ := keyring.Redeem(usedLink.Secret)
		assertValidAs(t, keyring, Session, tokenSession, true)
		assertValidAs(t, keyring, Token, linkSession, false)
		assertValidAs(t, keyring, Session, unusedLink, false)
		time.Sleep(linkLifetime) // advances synctest's fake clock
		assertValidAs(t, keyring, Token, token, false)
		assertValidAs(t, keyring, Session, tokenSession, false)
		assertValidAs(t, keyring, link, unusedLink, false)
		assertValidAs(t, keyring, Session, linkSession, true)
		time.Sleep(SessionLifetime) // advances the fake clock again
		assertValidAs(t, keyring, Session, linkSession, false)
	})
}

// Too many logins with one token must evict only that token's oldest session. Changing the token's role must end its sessions.
func TestATokenDisplacesOnlyItsOwnSessions(t *testing.T) {
	keyring := openKeyring(filepath.Join(t.TempDir(), "missing")) // sessions must work even if they cannot be saved
	_, token := generateSecret(Credential{}, 0)
	keyring.Configure(map[string]Credential{hashSecret(token.Secret): {Name: "wall", Role: api.Admin}})
	code, _ := keyring.CreateLink(Grant{Role: api.Admin}, "root")
	linkSession, _ := keyring.Redeem(code.Secret)
	first, _ := keyring.LogIn(token.Secret)
	var last Issued
	for range maxSessions {
		last, _ = keyring.LogIn(token.Secret)
	}
	assertValidAs(t, keyring, Session, linkSession, true)
	assertValidAs(t, keyring, Session, first, false)
	assertValidAs(t, keyring, Session, last, true)
	keyring.Configure(map[string]Credential{hashSecret(token.Secret): {Name: "wall", Role: api.Viewer}})
	assertValidAs(t, keyring, Session, last, false)
}

func TestWeakTokensInvalidRequestsAndDamagedFileAreRejected(t *testing.T) {
	dir := t.TempDir()
	keyring := openKeyring(dir)
	for _, weak := range []string{"", "test"} {
		keyring.Configure(map[string]Credential{fmt.Sprintf("%x", sha256.Sum256([]byte(weak))): {Role: api.Admin}})
		assertValidAs(t, keyring, Token, Issued{Secret: weak}, false)
	}
	token, _ := keyring.CreateToken(TokenRequest{"ci", Grant{Role: api.Admin}}, "root")
	// A duplicate name, an invalid name, a role that tokens cannot have, and a negative lifetime.
	for _, r := range []TokenRequest{
		{"ci", Grant{Role: api.Admin}}, {"a b", Grant{Role: api.Admin}}, {"x", Grant{Role: api.Local}}, {"x", Grant{api.Admin, -1}},
	} {
		if _, err := keyring.CreateToken(r, "root"); err == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
	assertValidAs(t, openKeyring(dir), Token, token, true)
	if err := os.Truncate(keyring.file, 50); err != nil {
		t.Fatal(err)
	}
	assertValidAs(t, openKeyring(dir), Token, token, false)
}

func TestATokenForMetricsOpensNoSession(t *testing.T) {
	keyring := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	token, err := keyring.CreateToken(TokenRequest{Name: "prometheus", Grant: Grant{Role: api.Metrics}}, "root")
	if _, opened := keyring.LogIn(token.Secret); err != nil || opened {
		t.Errorf("a session is opened: %t, %v", opened, err)
	}
	if _, err := keyring.CreateLink(Grant{Role: api.Metrics}, "root"); err == nil {
		t.Error("a link is issued")
	}
}
