package gossip

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"
)

// Each letter stands for one secret. The first letter of a keyring is the key in use.
func TestInstallKeysLeavesOnlyTheWantedKeys(t *testing.T) {
	secrets := map[rune]Secret{'A': NewSecret(), 'B': NewSecret(), 'C': NewSecret(), 'D': NewSecret()}
	ringOf := func(letters string) (ring keyring, keys [][]byte) {
		for _, letter := range letters {
			ring.Secrets = append(ring.Secrets, secrets[letter])
			keys = append(keys, secrets[letter].Key(gossipLabel))
		}
		return ring, keys
	}
	for _, change := range []string{"A to AB", "AB to BA", "BA to B", "AB to CAD", "ABC to AC", "ABCD to DB", "AB to CD"} {
		t.Run(change, func(t *testing.T) {
			before, after, _ := strings.Cut(change, " to ")
			_, oldKeys := ringOf(before)
			installed, err := memberlist.NewKeyring(oldKeys, oldKeys[0])
			if err != nil {
				t.Fatal(err)
			}
			keysOfReader := installed.GetKeys() // memberlist reads this slice without a lock while it decrypts a packet.
			next, want := ringOf(after)
			g := &Gossip{encryptionKeys: installed}
			if err := g.installKeys(next); err != nil {
				t.Fatal(err)
			}
			if got := installed.GetKeys(); !slices.EqualFunc(got, want, bytes.Equal) {
				t.Errorf("memberlist has %d keys, which are not the keys %s", len(got), after)
			}
			if !slices.EqualFunc(keysOfReader, oldKeys, bytes.Equal) {
				t.Error("installKeys has changed a slice that another goroutine may be reading")
			}
		})
	}
}
