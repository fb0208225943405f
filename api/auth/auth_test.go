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

const origin = "http://localhost:9792"

func openKeyring(dir string) *Keyring { return Open(dir, slog.New(slog.DiscardHandler)) }

func assertValidAs(t *testing.T, keyring *Keyring, kind Kind, issued Issued, wantValid bool) {
	t.Helper()
	if _, ok := keyring.Check(kind, issued.Secret); ok != wantValid {
		t.Errorf("%s %s as a %s: valid is %t", issued.Kind, issued.Name, kind, ok)
	}
}

func TestCredentialsExpireAndAreBoundToTheirKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keyring := openKeyring(t.TempDir())
		token, _ := keyring.CreateToken(TokenRequest{Name: "ci", Grant: Grant{Role: api.Admin, Seconds: 60}}, "root")
		tokenSession, _ := keyring.LogIn(token.Secret, origin)
		usedLink, _ := keyring.CreateLink(Grant{Role: api.Viewer}, "root")
		unusedLink, _ := keyring.CreateLink(Grant{Role: api.Viewer}, "root")
		linkSession, _ := keyring.Redeem(usedLink.Secret, origin)
		// Each secret is valid only as its own kind of credential.
		assertValidAs(t, keyring, Session, tokenSession, true)
		assertValidAs(t, keyring, Token, linkSession, false)
		assertValidAs(t, keyring, Session, unusedLink, false)
		// linkLifetime is ten minutes, on synctest's fake clock. The 60-second token and its session expire in that time too.
		time.Sleep(linkLifetime)
		assertValidAs(t, keyring, Token, token, false)
		assertValidAs(t, keyring, Session, tokenSession, false)
		assertValidAs(t, keyring, link, unusedLink, false)
		assertValidAs(t, keyring, Session, linkSession, true) // a session outlives the link that opened it
		time.Sleep(SessionLifetime)                           // advances the fake clock again
		assertValidAs(t, keyring, Session, linkSession, false)
	})
}

func TestATokenDisplacesOnlyItsOwnSessions(t *testing.T) {
	keyring := openKeyring(filepath.Join(t.TempDir(), "missing")) // sessions must work even if they cannot be saved
	const neverExpires = 0
	_, token := generateSecret(Credential{}, neverExpires)
	keyring.Configure(map[string]Credential{hashSecret(token.Secret): {Name: "wall", Role: api.Admin}})
	loginLink, _ := keyring.CreateLink(Grant{Role: api.Admin}, "root")
	linkSession, _ := keyring.Redeem(loginLink.Secret, origin)
	oldestSession, _ := keyring.LogIn(token.Secret, origin)
	var newestSession Issued
	for range maxSessions { // Together with oldestSession, this is one login too many.
		newestSession, _ = keyring.LogIn(token.Secret, origin)
	}
	assertValidAs(t, keyring, Session, linkSession, true)
	assertValidAs(t, keyring, Session, oldestSession, false)
	assertValidAs(t, keyring, Session, newestSession, true)
	keyring.Configure(map[string]Credential{hashSecret(token.Secret): {Name: "wall", Role: api.Viewer}})
	assertValidAs(t, keyring, Session, newestSession, false)
}

func TestWeakTokensInvalidRequestsAndDamagedFileAreRejected(t *testing.T) {
	dir := t.TempDir()
	keyring := openKeyring(dir)
	// A short secret is rejected even if the configuration file lists its SHA-256 hash.
	for _, weak := range []string{"", "test"} {
		keyring.Configure(map[string]Credential{fmt.Sprintf("%x", sha256.Sum256([]byte(weak))): {Role: api.Admin}})
		assertValidAs(t, keyring, Token, Issued{Secret: weak}, false)
	}
	token, _ := keyring.CreateToken(TokenRequest{Name: "ci", Grant: Grant{Role: api.Admin}}, "root")
	for _, r := range []TokenRequest{
		{Name: "ci", Grant: Grant{Role: api.Admin}},             // a duplicate name
		{Name: "a b", Grant: Grant{Role: api.Admin}},            // an invalid name
		{Name: "x", Grant: Grant{Role: api.Local}},              // a role that tokens cannot have
		{Name: "x", Grant: Grant{Role: api.Admin, Seconds: -1}}, // a negative lifetime
	} {
		if _, err := keyring.CreateToken(r, "root"); err == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
	// A reopened keyring accepts the saved token, but not after its file has been cut short.
	assertValidAs(t, openKeyring(dir), Token, token, true)
	if err := os.Truncate(keyring.file, 50); err != nil {
		t.Fatal(err)
	}
	assertValidAs(t, openKeyring(dir), Token, token, false)
}

func TestATokenForMetricsOpensNoSession(t *testing.T) {
	keyring := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	token, err := keyring.CreateToken(TokenRequest{Name: "prometheus", Grant: Grant{Role: api.Metrics}}, "root")
	if _, opened := keyring.LogIn(token.Secret, origin); err != nil || opened {
		t.Errorf("a session is opened: %t, %v", opened, err)
	}
	if _, err := keyring.CreateLink(Grant{Role: api.Metrics}, "root"); err == nil {
		t.Error("a link is issued")
	}
}

func TestAStoredSessionWithoutAnOriginHasEnded(t *testing.T) {
	dir := t.TempDir()
	cookieEntry, cookie := generateSecret(Credential{Name: "cookie", Kind: Session, Role: api.Admin}, SessionLifetime)
	boundEntry, bound := generateSecret(Credential{Name: "bound", Kind: Session, Role: api.Admin, Origin: origin}, SessionLifetime)
	if err := openKeyring(dir).save([]entry{cookieEntry, boundEntry}); err != nil {
		t.Fatal(err)
	}
	keyring := openKeyring(dir)
	assertValidAs(t, keyring, Session, cookie, false)
	assertValidAs(t, keyring, Session, bound, true)
	if listed := keyring.List(); len(listed) != 1 {
		t.Errorf("got the list %+v, want only the session with an origin", listed)
	}
}
