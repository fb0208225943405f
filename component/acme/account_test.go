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

func (e *testEnv) issueShop() {
	e.t.Helper()
	e.start()
	e.requestNames("a", shop)
	e.advance(5 * time.Second)
	e.wantState(shop, Valid)
}

func (e *testEnv) renewShop() {
	e.t.Helper()
	if err := e.Renew(e.t.Context(), shop); err != nil {
		e.t.Fatal(err)
	}
	e.advance(15 * time.Second)
}

func TestTheAccountURLIsLoggedOnceAfterEachStart(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		wantLogged := func(when string, want int) {
			t.Helper()
			got := 0
			env.withLock(func() {
				for account := range env.accounts {
					got += strings.Count(env.log.String(), "url=fake://ca/account/"+account+"\n")
				}
			})
			if got != want {
				t.Errorf("%s, the log has the account's URL %d times, want %d:\n%s", when, got, want, env.log.String())
			}
		}
		env.issueShop()
		wantLogged("after the registration", 1)
		env.renewShop()
		wantLogged("after a renewal", 1)
		env.start()
		env.renewShop()
		wantLogged("after a restart", 2)
	})
}

func TestAnAccountThatTheCAHasLostIsRegisteredAgain(t *testing.T) {
	simulate(t, func(_ *testing.T, env *testEnv) {
		env.issueShop()
		env.withLock(func() { clear(env.accounts) })
		env.renewShop()
		env.wantState(shop, Valid)
	})
}

func TestADeactivatedAccountCanBeReplaced(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.issueShop()
		// The account's key is stored in a record that the hosts replicate, just like a certificate. Keep this record, to simulate another host
		// that still has it after the account has been replaced.
		old := env.store.Get(accountPrefix + env.settings.CA)
		env.withLock(func() {
			for account := range env.accounts {
				env.accounts[account] = acme.StatusDeactivated
			}
		})
		env.renewShop()
		env.wantState(shop, Failing, "the account is deactivated", "headgate certificates new-account")
		if message := env.status(shop).Error; strings.Contains(message, "port 80") {
			t.Errorf("the error advises checking port 80, although the account is at fault, not the HTTP challenge: %s", message)
		}
		err := env.Revoke(t.Context(), shop, acme.ReasonSuperseded)
		if err == nil || !strings.Contains(err.Error(), "keyCompromise") {
			t.Errorf("the error does not suggest keyCompromise, which needs no account: %v", err)
		}

		if _, err := env.ReplaceAccount(t.Context(), AccountReplacement{DeactivateOld: true}); err != nil {
			t.Fatal(err)
		}
		merged := env.store.Merge(old)
		if slices.Equal(merged.Issued.Key, old.Issued.Key) {
			t.Error("merging another host's outdated record restores the old account")
		}
		env.advance(5 * time.Second)
		env.wantState(shop, Valid)
	})
}

// When Let's Encrypt pauses an account, its error has a secret link to unpause it. The certificate's status, which administrators read,
// must have the link. The problem that is reported on the tenant's Kubernetes object must not have it.
func TestOnlyTheAdministratorSeesTheLinkOfAPausedAccount(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		// The link is long on purpose: the status must show it in full.
		link := "https://ca.test/unpause?jwt=" + strings.Repeat("secret", 150)
		env.refusal = &acme.Problem{Type: acme.ProblemTypeRateLimited, Status: http.StatusTooManyRequests, Detail: "Paused. Visit: " + link}
		env.start()
		env.requestNames("a", shop)
		env.advance(5 * time.Second)
		env.wantState(shop, Failing, link)
		problems := env.Problems()
		if len(problems) != 1 {
			t.Fatalf("the tenant sees %+v, want one problem", problems)
		}
		if message := problems[0].Message; strings.Contains(message, "secret") || !strings.Contains(message, "administrator") {
			t.Errorf("the tenant sees %q, want a referral to the administrator, without the link", message)
		}
	})
}

func TestTheCertificatesKeySignsARevocationOnlyIfItIsCompromised(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.issueShop()
		for _, reason := range []int{acme.ReasonSuperseded, acme.ReasonUnspecified, acme.ReasonKeyCompromise} {
			if err := env.Revoke(t.Context(), shop, reason); err != nil {
				t.Fatal(err)
			}
			env.advance(5 * time.Second) // the Manager orders a new certificate, which the next iteration revokes
		}
		env.stop()
		// The CA has recorded which key signed each of the three revocations.
		if want := []string{"account", "account", "certificate"}; !slices.Equal(env.revokedBy, want) {
			t.Errorf("signed by %v, want %v", env.revokedBy, want)
		}
	})
}

func TestRenewalUsesTheConfiguredKeyType(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.issueShop()
		for keyType, want := range map[config.KeyType]int{config.RSA2048: 2048, config.ECDSAP384: 384, config.ECDSAP256: 256} {
			env.settings.KeyType = keyType
			env.start()
			env.renewShop()
			var bits int
			switch key := env.store.Get(shop).Leaf().PublicKey.(type) {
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

func TestTheOldAccountIsDeactivatedOnlyOnRequest(t *testing.T) {
	simulate(t, func(t *testing.T, env *testEnv) {
		env.issueShop()
		replace := func(options AccountReplacement) (oldStatus string, err error) {
			old, err := env.account(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			_, err = env.ReplaceAccount(t.Context(), options)
			if current, _ := env.account(t.Context()); (current.Location == old.Location) != (err != nil) {
				t.Errorf("the account went from %s to %s, with the error %v", old.Location, current.Location, err)
			}
			env.withLock(func() { oldStatus = env.accounts[strings.TrimPrefix(old.Location, "fake://ca/account/")] })
			return oldStatus, err
		}
		if status, err := replace(AccountReplacement{}); status != acme.StatusValid || err != nil {
			t.Errorf("without the option, the old account is %s: %v", status, err)
		}
		env.withLock(func() { env.refusal = &acme.Problem{Type: acme.ProblemTypeMalformed, Status: http.StatusBadRequest} })
		if _, err := replace(AccountReplacement{DeactivateOld: true}); err == nil {
			t.Error("a refused deactivation is not reported")
		}
		env.withLock(func() { env.refusal = nil })
		if status, err := replace(AccountReplacement{DeactivateOld: true}); status != acme.StatusDeactivated || err != nil {
			t.Errorf("with the option, the old account is %s: %v", status, err)
		}
		env.renewShop()
		env.wantState(shop, Valid)
	})
}
