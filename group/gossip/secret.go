package gossip

import (
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"headgate/internal/textfile"
)

const secretBytes = 32

// Secret is the random value that all hosts of a group share. It is never used as a key directly: Key derives a separate key for each
// purpose. A Secret prints as [redacted]. The zero value means that there is no secret.
type Secret struct{ raw string }

const redacted = "[redacted]"

// NewSecret generates a random secret.
func NewSecret() Secret {
	var b [secretBytes]byte
	_, _ = rand.Read(b[:]) // never fails (crypto/rand)
	return Secret{string(b[:])}
}

// ParseSecret parses the output of Reveal, which is 32 bytes in standard base64.
func ParseSecret(text string) (Secret, error) {
	b, err := base64.StdEncoding.Strict().DecodeString(text)
	if err != nil || len(b) != secretBytes {
		return Secret{}, errors.New("no secret: write 32 bytes in base64, as 'headgate gossip genkey' prints them")
	}
	return Secret{string(b)}, nil
}

// Reveal returns the secret in base64. Store the result only in files that nobody but root and the daemon can read.
func (s Secret) Reveal() string { return base64.StdEncoding.EncodeToString([]byte(s.raw)) }

func (s Secret) IsZero() bool { return s.raw == "" }

// Key derives a 32-byte key with HKDF-SHA256 (RFC 5869).
func (s Secret) Key(label string) []byte {
	key, err := hkdf.Key(sha256.New, []byte(s.raw), nil, label, sha256.Size)
	if err != nil {
		panic(err) // HKDF fails only if more than 255 blocks are requested
	}
	return key
}

// ID returns eight hexadecimal digits that identify the secret without revealing it.
func (s Secret) ID() string {
	if s.IsZero() {
		return ""
	}
	return hex.EncodeToString(s.Key("id")[:4])
}

func (Secret) String() string { return redacted }

func (Secret) GoString() string { return redacted }

// Format implements fmt.Formatter: no verb shows the bytes.
func (Secret) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(redacted)) }

func (Secret) LogValue() slog.Value { return slog.StringValue(redacted) }

func (Secret) MarshalText() ([]byte, error) { return []byte(redacted), nil }

// ReadSecretFile reads a file with one secret per line. The first secret is in use, and the others are accepted from peers.
// Empty lines, # comments and the metadata lines of a keyring file are ignored. The file mode must be 0640 or stricter.
func ReadSecretFile(path string) ([]Secret, error) {
	ring, err := readKeyring(path)
	return ring.Secrets, err
}

func readKeyring(path string) (keyring, error) {
	b, err := readPrivateFile(path)
	if err != nil {
		return keyring{}, err
	}
	ring, err := parseKeyring(string(b))
	if err != nil {
		return keyring{}, fmt.Errorf("%s: %w", path, err)
	}
	return ring, nil
}

// maxSecretFileBytes guards against a path that points to a large file by mistake.
const maxSecretFileBytes = 64 << 10

func readPrivateFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read the gossip secret: %w", err)
	}
	switch mode := info.Mode(); {
	case !mode.IsRegular():
		return nil, fmt.Errorf("read the gossip secret: %s is not a regular file", path)
	case mode.Perm()&^0o640 != 0:
		return nil, fmt.Errorf("read the gossip secret: %s has mode %04o, so that others can read or change it: run chmod 0640 %s",
			path, mode.Perm(), path)
	case info.Size() > maxSecretFileBytes:
		return nil, fmt.Errorf("read the gossip secret: %s has %d bytes: that is too large for a file of secrets", path, info.Size())
	}
	b, err := os.ReadFile(path)
	if err == nil {
		b, err = textfile.Decode(b)
	}
	if err != nil {
		return nil, fmt.Errorf("read the gossip secret: %w", err)
	}
	return b, nil
}

// WriteSecretFile creates a file with the secret and mode 0600. It never overwrites a file, which might hold the only copy of another
// secret.
func WriteSecretFile(path string, s Secret) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("write the gossip secret: %w", err)
	}
	_, err = f.WriteString(secretFileHeader + s.Reveal() + "\n")
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("write the gossip secret: %w", errors.Join(err, os.Remove(path)))
	}
	return nil
}

const secretFileHeader = "# The secret of headgate's hosts. Copy this file to each of them; mode 0600 or 0640.\n"

func secretIDs(secrets []Secret) []string {
	list := make([]string, 0, len(secrets))
	for _, s := range secrets {
		list = append(list, s.ID())
	}
	return list
}

func joinSecretIDs(secrets []Secret) string { return strings.Join(secretIDs(secrets), ",") }
