package gossip

import (
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/netns"
)

func TestKeyRotationDoesNotInterruptGossip(t *testing.T) {
	secret := NewSecret()
	var mu sync.Mutex
	keyHistory := map[string][]string{}
	recordKeys := func(name string) func(*Config) {
		return func(c *Config) {
			c.OnKeys = func(keys []Secret) {
				mu.Lock()
				defer mu.Unlock()
				keyHistory[name] = append(keyHistory[name], joinSecretIDs(keys))
			}
		}
	}
	a := startHost(t, hostSpec{"a", secret, recordKeys("a")})
	b := startHost(t, hostSpec{"b", secret, recordKeys("b")}, a)
	c := startHost(t, hostSpec{"c", secret, recordKeys("c")}, a, b)
	waitForMembers(t, "a b c", a, b, c)
	rotation, err := b.RotateKey(t.Context())
	if err != nil || !rotation.Used || !rotation.Finished {
		t.Fatalf("got %+v, %v; want the new key in use and the rotation finished", rotation, err)
	}
	if rotation.Old != secret.ID() || len(rotation.Hosts) != 3 {
		t.Fatalf("got %+v, want the key %s to be replaced on three hosts", rotation, secret.ID())
	}
	for _, h := range []*testHost{a, b, c} {
		status := h.Status()
		if len(status.Keys) != 1 || status.Keys[0] != rotation.New {
			t.Errorf("%s has the keys %v, want only %s", h.cfg.Host, status.Keys, rotation.New)
		}
		if len(status.Retired) != 1 || status.Retired[0].ID != rotation.Old {
			t.Errorf("%s has retired %v, want only %s", h.cfg.Host, status.Retired, rotation.Old)
		}
		// In each entry, the key for sending comes first. A rotation has three steps: the host accepts the new key, then sends with it, and
		// finally retires the old key.
		want := []string{rotation.Old, rotation.Old + "," + rotation.New, rotation.New + "," + rotation.Old, rotation.New}
		mu.Lock()
		if got := keyHistory[h.cfg.Host]; !slices.Equal(got, want) {
			t.Errorf("%s was told the keys %v, want %v", h.cfg.Host, got, want)
		}
		mu.Unlock()
		for _, text := range []string{secret.Reveal(), h.Secrets()[0].Reveal()} {
			if strings.Contains(h.log.String(), text) {
				t.Error("a secret appears in the log")
			}
		}
	}
	if err := a.SetMeta([]byte("after")); err != nil {
		t.Fatal(err)
	}
	netns.Eventually(t, waitTimeout, "gossip goes on under the new key", func() bool { return string(c.Members()[0].Meta) == "after" })
	waitForMembers(t, "a b c", a, b, c)
	if n := a.Status().Counts[WrongKey] + b.Status().Counts[WrongKey] + c.Status().Counts[WrongKey]; n > 0 {
		t.Errorf("%d packets could not be decrypted on the way", n)
	}
}

// Host c is down during a key rotation. It returns while both keys are valid, so it can join and receives the new key.
// Host "late" arrives after the old key was retired, so it is rejected with an explanation.
func TestHostsThatMissAKeyRotation(t *testing.T) {
	secret := NewSecret()
	folder := t.TempDir()
	address := reserveAddress(t)
	keepKeyringAndAddress := func(c *Config) {
		c.Keyring = filepath.Join(folder, "keyring")
		c.Bind = address
	}
	absentAddress := address.String()
	// Host a has host c among its configured peers, so it notices when c is down.
	a := startHost(t, hostSpec{"a", secret, func(c *Config) { c.Peers = []string{absentAddress} }})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a)
	c := startHost(t, hostSpec{"c", secret, keepKeyringAndAddress}, a, b)
	waitForMembers(t, "a b c", a, b, c)
	c.stop()
	waitForMembers(t, "a b", a, b)

	// While c is away, the hosts use the new key but cannot retire the old one, and no second rotation can start.
	rotation, err := a.RotateKey(t.Context())
	if err != nil || !rotation.Used || rotation.Finished {
		t.Fatalf("%+v, %v: want used and not finished", rotation, err)
	}
	if last := rotation.Hosts[len(rotation.Hosts)-1]; last.Host != absentAddress || last.OK || !strings.Contains(last.Message, "away") {
		t.Errorf("the absent host: %+v", last)
	}
	if _, err := b.RotateKey(t.Context()); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "finish it first") {
		t.Errorf("a second rotation: %v", err)
	}
	c = startHost(t, hostSpec{"c", secret, keepKeyringAndAddress}, a, b)
	waitForMembers(t, "a b c", a, b, c)
	if got := c.Status().Keys; got[0] != rotation.New {
		t.Errorf("it came back with the keys %v, want %s first", got, rotation.New)
	}
	c.stop()
	waitForMembers(t, "a b", a, b)

	// FinishRotation retires the old key, even though c is away again.
	late := startHost(t, hostSpec{name: "late", secret: secret}) // has no peers until its restart, so it never receives the new key
	finished, err := a.FinishRotation(t.Context())
	if err != nil || !finished.Finished {
		t.Fatalf("got %+v, %v; want a finished rotation", finished, err)
	}
	late.stop()
	late = startHost(t, hostSpec{name: "late", secret: secret}, a)
	netns.Eventually(t, waitTimeout, "the late host reports its retired key", func() bool {
		return late.hasCondition(RetiredKey, `host "a" reports that this host's key `+secret.ID()+" was retired at ")
	})
	netns.Eventually(t, waitTimeout, "a reports the retired key", func() bool {
		return a.hasCondition(RetiredKey, `host "late" uses the key `+secret.ID())
	})
	if late.memberNames() != "late" {
		t.Errorf("let in with a retired key: %s", late.memberNames())
	}
	// c has saved the new key in its keyring file, so it can still join.
	c = startHost(t, hostSpec{"c", secret, keepKeyringAndAddress}, a, b)
	waitForMembers(t, "a b c", a, b, c)
}

// The operator replaces the secret file of host a and restarts it. Host b, which still has the old secret, must fetch the new secret
// from a.
func TestManuallyReplacedSecretSpreadsToOtherHosts(t *testing.T) {
	oldSecret, newSecret := NewSecret(), NewSecret()
	folder := t.TempDir()
	keepKeyring := func(c *Config) { c.Keyring = filepath.Join(folder, "keyring") }
	a := startHost(t, hostSpec{"a", oldSecret, keepKeyring})
	b := startHost(t, hostSpec{name: "b", secret: oldSecret}, a)
	waitForMembers(t, "a b", a, b)
	a.stop()
	waitForMembers(t, "b", b)
	// Restart a on its previous port. Its keyring file still holds the old secret.
	a = startHost(t, hostSpec{"a", newSecret, func(c *Config) {
		keepKeyring(c)
		c.Peers = []string{b.Address().String()}
		c.Bind = netip.AddrPortFrom(c.Bind.Addr(), a.Address().Port())
	}})
	waitForMembers(t, "a b", a, b)
	netns.Eventually(t, waitTimeout, "b has fetched the new secret", func() bool { return b.Status().Keys[0] == newSecret.ID() })
}

func TestARotationThatAMemberRefusesChangesNothing(t *testing.T) {
	secret := NewSecret()
	folder := filepath.Join(t.TempDir(), "gone")
	a := startHost(t, hostSpec{name: "a", secret: secret})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a)
	waitForMembers(t, "a b", a, b)
	b.cfg.Keyring = filepath.Join(folder, "keyring") // the folder does not exist, which simulates a disk failure
	rotation, err := a.RotateKey(t.Context())
	if !errors.Is(err, ErrRotation) || rotation.Used {
		t.Fatalf("got %+v, %v; want ErrRotation and the new key unused", rotation, err)
	}
	if len(rotation.Hosts) != 1 || rotation.Hosts[0].OK || !strings.Contains(rotation.Hosts[0].Message, "write the keyring") {
		t.Fatalf("got %+v, want one host that failed to write its keyring", rotation.Hosts)
	}
	for _, h := range []*testHost{a, b} {
		if got := h.Status(); len(got.Keys) != 1 || got.Keys[0] != secret.ID() {
			t.Errorf("%s: keys %v, want %s alone", h.cfg.Host, got.Keys, secret.ID())
		}
	}
}

func TestARotationIsRolledBackIfItsOwnHostCannotUseTheNewKey(t *testing.T) {
	secret := NewSecret()
	a := startHost(t, hostSpec{name: "a", secret: secret})
	b := startHost(t, hostSpec{name: "b", secret: secret}, a)
	waitForMembers(t, "a b", a, b)
	// Host a calls OnKeys after it has accepted the new key. Simulate a disk failure at that moment, with a folder that does not exist.
	a.cfg.OnKeys = func([]Secret) { a.cfg.Keyring = filepath.Join(t.TempDir(), "gone", "keyring") }
	rotation, err := a.RotateKey(t.Context())
	if !errors.Is(err, ErrRotation) || rotation.Used {
		t.Fatalf("got %+v, %v; want ErrRotation and the new key unused", rotation, err)
	}
	if got := b.Status(); len(got.Keys) != 1 || got.Keys[0] != secret.ID() {
		t.Errorf("b has the keys %v, want %s alone", got.Keys, secret.ID())
	}
}

func TestARotationNeedsAKeyringFile(t *testing.T) {
	a := startHost(t, hostSpec{"a", NewSecret(), func(c *Config) { c.Keyring = "" }})
	if _, err := a.RotateKey(t.Context()); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "keyring file") {
		t.Errorf("error %v", err)
	}
}
