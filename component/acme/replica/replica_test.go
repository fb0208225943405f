package replica

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"headgate/internal/statefile"
)

func openStore(t *testing.T, dir, host string) *Store {
	t.Helper()
	s := New(dir, host, func() {})
	if err := s.Load(slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	return s
}

// editRecord changes the ACME record of the host name a.test.
func editRecord(t *testing.T, s *Store, change func(*Record)) *Record {
	t.Helper()
	r, err := s.Edit("a.test", func(r *Record) error {
		change(r)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// Three hosts randomly edit and merge their copies of a record. After merging all copies in any order, they must have the same record,
// and it must hold the most recently issued key.
func TestCopiesConverge(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		copies, lastIssued := make([]*Record, 3), int64(0)
		for step := range 20 {
			i, j := random.IntN(3), random.IntN(3)
			if copies[j] != nil && random.IntN(2) == 0 {
				copies[i] = merge(copies[i], copies[j])
				continue
			}
			next := Record{Name: "a.test"}
			if copies[i] != nil {
				next = *copies[i]
			}
			// a random writer also covers hosts with the same name
			next.State = State{Version: next.State.Version + 1, Writer: fmt.Sprint(j), Failures: step}
			if random.IntN(3) == 0 {
				lastIssued++
				next.Issued = Issued{Number: lastIssued, Key: Key(fmt.Sprint(lastIssued))}
			}
			_ = next.finalize()
			copies[i] = &next
		}
		var merged [3]*Record
		for i := range merged {
			for _, j := range random.Perm(3) {
				if copies[j] != nil {
					merged[i] = merge(merged[i], copies[j])
				}
			}
			if merged[i].Digest() != merged[0].Digest() || merged[i].Issued.Number != lastIssued {
				t.Fatalf("%+v and %+v, after %d keys", merged[0], merged[i], lastIssued)
			}
		}
	}
}

func TestStore(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, "a")
	written := editRecord(t, s, func(r *Record) { r.Issued = Issued{Number: 1, Key: Key("secret")} })
	// Printing a record must not reveal the key, either as text or as bytes (115 is the letter s).
	shown := fmt.Sprintf("%v %+v %#v", written, written, written.Issued)
	if strings.Contains(shown, "secret") || strings.Contains(shown, "115") {
		t.Errorf("the key is shown: %s", shown)
	}
	if _, err := s.Edit("a.test", func(r *Record) error {
		r.Issued = Issued{Number: 2, Chain: []byte("no certificate")}
		return nil
	}); err == nil {
		t.Error("a certificate that cannot be served was accepted")
	}
	// After a restart, a damaged file is set aside, and the other record is loaded.
	if err := os.WriteFile(s.path("b.test"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	s = openStore(t, dir, "a")
	if _, err := os.Stat(statefile.AsidePath(s.path("b.test"))); err != nil || len(s.All()) != 1 ||
		s.Get("a.test").Digest() != written.Digest() {
		t.Errorf("after a restart: %+v, %v", s.All(), err)
	}

	// replace the folder with a file, so that even root cannot write
	err := errors.Join(os.RemoveAll(dir), os.WriteFile(dir, nil, 0o600))
	if editRecord(t, s, func(r *Record) { r.State.Failures = 1 }); err != nil || s.Save() == nil || s.Get("a.test").State.Failures != 1 {
		t.Errorf("a record that cannot be written is not kept and reported: %v", err)
	}
	if err := errors.Join(os.Remove(dir), s.Save()); err != nil || openStore(t, dir, "a").Get("a.test").State.Failures != 1 {
		t.Errorf("it is not written later: %v", err)
	}

	err = s.Expire(func(*Record) bool { return true })
	if s.Merge(written); err != nil || len(s.All())+len(openStore(t, dir, "a").All()) > 0 {
		t.Errorf("an expired record has come back: %v", err)
	}
}

func TestUnwritableDiskIsReportedWithAStableError(t *testing.T) {
	blocked := filepath.Join(t.TempDir(), "state")
	if err := os.Symlink("nowhere", blocked); err != nil {
		t.Fatal(err)
	}
	s := openStore(t, filepath.Join(blocked, "acme"), "a")
	editRecord(t, s, func(r *Record) { r.State.Failures = 1 })
	if first, second := s.Save(), s.Save(); first == nil || first.Error() != second.Error() {
		t.Errorf("want the same error twice, got %v, and then %v", first, second)
	}
}

// During a network partition, host a gets a certificate while the orders of host b keep failing. After the merge, the certificate must
// cancel those failures, although b has the higher version.
func TestFailuresEndWithACertificate(t *testing.T) {
	a, b := openStore(t, t.TempDir(), "a"), openStore(t, t.TempDir(), "b")
	editRecord(t, a, func(r *Record) { r.Issued = Issued{Number: 1, Key: Key("key")} })
	for range 3 {
		editRecord(t, b, func(r *Record) { r.State.Failure, r.State.Ordering = "refused", "b" })
	}
	if r := a.Merge(b.Get("a.test")); r.State.Failure+r.State.Ordering != "" || b.Merge(r).Digest() != r.Digest() {
		t.Errorf("after the partition: %+v", r.State)
	}
}
