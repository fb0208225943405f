package defaultcert

import (
	"bytes"
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func testTime() time.Time { return time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC) }

func mustEnsure(t *testing.T, dir string, now time.Time) (Files, []byte) {
	t.Helper()
	files, err := Ensure(dir, now)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(files.Certificate)
	if err != nil {
		t.Fatal(err)
	}
	return files, text
}

func TestTheSaltOutlivesARestartAndDiffersBetweenHosts(t *testing.T) {
	dir := t.TempDir()
	generated, _ := mustEnsure(t, dir, testTime())
	loaded, _ := mustEnsure(t, dir, testTime())
	ofAnotherHost, _ := mustEnsure(t, t.TempDir(), testTime())
	if loaded.Salt != generated.Salt || loaded.Salt == ofAnotherHost.Salt {
		t.Errorf("the salt is %q at first, %q after a restart, and %q on another host", generated.Salt, loaded.Salt, ofAnotherHost.Salt)
	}
}

func TestCertificateIsGeneratedOnceAndReused(t *testing.T) {
	dir := t.TempDir()
	files, first := mustEnsure(t, dir, testTime())
	shortlyBeforeExpiry := testTime().AddDate(9, 11, 0)
	_, again := mustEnsure(t, dir, shortlyBeforeExpiry)
	if !bytes.Equal(first, again) {
		t.Error("a second start made another certificate")
	}
	pair, err := tls.LoadX509KeyPair(files.Certificate, files.Key)
	if err != nil {
		t.Fatal(err)
	}
	leaf := pair.Leaf
	if leaf.Subject.CommonName != CommonName {
		t.Errorf("the common name is %q, want %q", leaf.Subject.CommonName, CommonName)
	}
	if want := testTime().AddDate(10, 0, 0); !leaf.NotAfter.Equal(want) {
		t.Errorf("the certificate expires at %v, want %v", leaf.NotAfter, want)
	}
	if leaf.IsCA {
		t.Error("the certificate must not be a CA")
	}
	if leaf.PublicKeyAlgorithm.String() != "ECDSA" {
		t.Errorf("the key algorithm is %v, want ECDSA", leaf.PublicKeyAlgorithm)
	}
	if !files.NotAfter.Equal(leaf.NotAfter) {
		t.Errorf("Ensure reports the expiry %v, but the certificate has %v", files.NotAfter, leaf.NotAfter)
	}
	for path, want := range map[string]os.FileMode{files.Key: 0o640, files.Certificate: 0o644} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: mode %v, %v; want %v", path, info.Mode(), err, want)
		}
	}
}

func TestExpiredCertificateIsRegenerated(t *testing.T) {
	dir := t.TempDir()
	_, first := mustEnsure(t, dir, testTime())
	files, second := mustEnsure(t, dir, testTime().AddDate(11, 0, 0))
	if bytes.Equal(first, second) {
		t.Error("the expired certificate was kept")
	}
	if files.SetAsideErr != nil {
		t.Errorf("the expired certificate was renamed as unusable, want it simply replaced: %v", files.SetAsideErr)
	}
}

// Unusable files must not keep the proxy from starting. They may be the administrator's own, so they are renamed and not deleted.
func TestUnusableFilesAreRenamedAndReplaced(t *testing.T) {
	for _, c := range []struct {
		name   string
		damage func(Files) error
		// wantRenamed has the files that must get the suffix ".refused". The value is how the content must begin, or "" to accept any content.
		wantRenamed map[string]string
	}{
		{
			name: "empty certificate", damage: func(f Files) error { return os.WriteFile(f.Certificate, nil, 0o600) },
			wantRenamed: map[string]string{"default.crt": "", "default.key": ""},
		},
		{
			name: "empty key", damage: func(f Files) error { return os.WriteFile(f.Key, nil, 0o600) },
			wantRenamed: map[string]string{"default.crt": "", "default.key": ""},
		},
		{
			name: "invalid key", damage: func(f Files) error { return os.WriteFile(f.Key, []byte("not a key"), 0o600) },
			wantRenamed: map[string]string{"default.crt": "", "default.key": "not a key"},
		},
		{
			name: "a certificate alone", damage: func(f Files) error { return os.Remove(f.Key) },
			wantRenamed: map[string]string{"default.crt": "-----BEGIN CERTIFICATE"},
		},
		{
			name: "a key alone", damage: func(f Files) error { return os.Remove(f.Certificate) },
			wantRenamed: map[string]string{"default.key": "-----BEGIN PRIVATE KEY"},
		},
		{
			name: "a folder in place of the key", damage: func(f Files) error { return errors.Join(os.Remove(f.Key), os.Mkdir(f.Key, 0o700)) },
			wantRenamed: map[string]string{"default.crt": "-----BEGIN CERTIFICATE", "default.key": ""},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			files, _ := mustEnsure(t, dir, testTime())
			if err := c.damage(files); err != nil {
				t.Fatal(err)
			}
			files, _ = mustEnsure(t, dir, testTime())
			if _, err := tls.LoadX509KeyPair(files.Certificate, files.Key); err != nil {
				t.Errorf("the new key pair is unusable: %v", err)
			}
			if want := testTime().AddDate(10, 0, 0); !files.NotAfter.Equal(want) {
				t.Errorf("the new certificate expires at %v, want %v", files.NotAfter, want)
			}
			for name, wantPrefix := range c.wantRenamed {
				path := filepath.Join(dir, name+".refused")
				if files.SetAsideErr == nil || !strings.Contains(files.SetAsideErr.Error(), path) {
					t.Errorf("SetAsideErr is %v, want it to name %s", files.SetAsideErr, path)
				}
				if _, err := os.Stat(path); err != nil {
					t.Error(err)
				}
				content, _ := os.ReadFile(path) // fails for a renamed folder, which has no content to check
				if !strings.HasPrefix(string(content), wantPrefix) {
					t.Errorf("%s has %.40q, want it to begin with %q", path, content, wantPrefix)
				}
			}
			if again, _ := mustEnsure(t, dir, testTime()); again.SetAsideErr != nil {
				t.Errorf("the new pair is refused: %v", again.SetAsideErr)
			}
		})
	}
}

func TestMissingStateDirIsAnError(t *testing.T) {
	if _, err := Ensure(filepath.Join(t.TempDir(), "missing"), testTime()); err == nil {
		t.Error("a missing folder: no error")
	}
}
