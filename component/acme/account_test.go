package acme

import (
	"crypto/ecdsa"
	"crypto/rsa"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/config"
)

// issueShop starts a Manager with a fake CA and a fake clock, and waits until it has a certificate for the host name shop. The name is
// requested by the namespace "a".
func (w *world) issueShop() {
	w.t.Helper()
	w.start()
	w.want("a", shop)
	w.pass(5 * time.Second)
	w.expect(shop, Valid)
}

func (w *world) renewShop() {
	w.t.Helper()
	if err := w.Renew(w.t.Context(), shop); err != nil {
		w.t.Fatal(err)
	}
	w.pass(15 * time.Second)
}

func TestAnAccountThatTheCAHasLostIsRegisteredAgain(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		w.issueShop()
		w.change(func() { clear(w.accounts) })
		w.renewShop()
		w.expect(shop, Valid)
	})
}

func TestADeactivatedAccountCanBeReplaced(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.issueShop()
		old := w.store.Get(accountPrefix + w.settings.CA)
		w.change(func() {
			for account := range w.accounts {
				w.accounts[account] = acme.StatusDeactivated
			}
		})
		w.renewShop()
		w.expect(shop, Failing, "the account is deactivated", "headgate certificates new-account")
		if message := w.status(shop).Error; strings.Contains(message, "port 80") {
			t.Errorf("the advice is about the challenge: %s", message)
		}
		err := w.Revoke(t.Context(), shop, acme.ReasonSuperseded)
		if err == nil || !strings.Contains(err.Error(), "keyCompromise") {
			t.Errorf("the error does not suggest keyCompromise, which needs no account: %v", err)
		}

		if _, err := w.ReplaceAccount(t.Context()); err != nil {
			t.Fatal(err)
		}
		if slices.Equal(w.store.Merge(old).Issued.Key, old.Issued.Key) {
			t.Error("merging another host's outdated record restores the old account")
		}
		w.pass(5 * time.Second)
		w.expect(shop, Valid)
	})
}

// When Let's Encrypt pauses an account, its error has a secret link to unpause it. The certificate's status, which administrators
// read, must have the link. The problem on the tenant's object must not.
func TestOnlyTheAdministratorSeesTheLinkOfAPausedAccount(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		link := "https://ca.test/unpause?jwt=" + strings.Repeat("secret", 150)
		w.refusal = &acme.Problem{Type: acme.ProblemTypeRateLimited, Status: http.StatusTooManyRequests, Detail: "Paused. Visit: " + link}
		w.start()
		w.want("a", shop)
		w.pass(5 * time.Second)
		w.expect(shop, Failing, link)
		if p := w.Problems(); len(p) != 1 || strings.Contains(p[0].Message, "secret") || !strings.Contains(p[0].Message, "administrator") {
			t.Errorf("the tenant sees %+v", p)
		}
	})
}

func TestTheCertificatesKeySignsARevocationOnlyIfItIsCompromised(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.issueShop()
		for _, reason := range []int{acme.ReasonSuperseded, acme.ReasonUnspecified, acme.ReasonKeyCompromise} {
			if err := w.Revoke(t.Context(), shop, reason); err != nil {
				t.Fatal(err)
			}
			w.pass(5 * time.Second)
		}
		w.stop()
		if want := []string{"account", "account", "certificate"}; !slices.Equal(w.revokedBy, want) {
			t.Errorf("signed by %v, want %v", w.revokedBy, want)
		}
	})
}

func TestKeyTypes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.issueShop()
		for keyType, want := range map[config.KeyType]int{config.RSA2048: 2048, config.ECDSAP384: 384, config.ECDSAP256: 256} {
			w.settings.KeyType = keyType
			w.start()
			w.renewShop()
			var bits int
			switch key := w.store.Get(shop).Leaf().PublicKey.(type) {
			case *rsa.PublicKey:
				bits = key.N.BitLen()
			case *ecdsa.PublicKey:
				bits = key.Params().BitSize
			}
			if bits != want {
				t.Errorf("%s: the key has %d bits", keyType, bits)
			}
		}
	})
}
