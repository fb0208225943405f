package gossip

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/internal/statefile"
)

const (
	maxSecrets = 4
	maxRetired = 16
)

// keyring holds the shared secrets, also called keys, with which the edge hosts protect their gossip.
//
// It starts as a copy of the secrets that the administrator has configured. A key rotation later replaces the secret in the keyring, but
// not in the configuration. The keyring therefore has a file of its own, with one secret per line, followed by:
//
//	turn N              the version, which increases whenever another secret comes into use
//	seed ID,ID          the IDs of the configured secrets from which the keyring was created
//	retired ID TIME     a secret that is no longer valid, and since when (RFC 3339)
type keyring struct {
	Secrets []Secret // the first is used for sending, and all are accepted
	Retired []retiredKey
	Seed    string
	Turn    uint64
}

type retiredKey struct {
	ID string
	At time.Time
}

const keyringFileHeader = "# headgate's gossip keyring, kept by the daemon: the first secret is in use, the others are accepted.\n"

func (k keyring) text() string {
	var b strings.Builder
	b.WriteString(keyringFileHeader)
	for _, s := range k.Secrets {
		b.WriteString(s.Reveal() + "\n")
	}
	if k.Turn > 0 {
		b.WriteString("turn " + strconv.FormatUint(k.Turn, 10) + "\n")
	}
	if k.Seed != "" {
		b.WriteString("seed " + k.Seed + "\n")
	}
	for _, r := range k.Retired {
		b.WriteString("retired " + r.ID + " " + r.At.UTC().Format(time.RFC3339) + "\n")
	}
	return b.String()
}

// Errors give a line's number but never its content, which may be secret.
func parseKeyring(text string) (keyring, error) {
	var k keyring
	lineNumber := 0
	for line := range strings.Lines(text) {
		lineNumber++
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if err := k.parseLine(strings.Fields(line)); err != nil {
			return keyring{}, fmt.Errorf("line %d: %w", lineNumber, err)
		}
	}
	switch {
	case len(k.Secrets) == 0:
		return keyring{}, errors.New("it holds no secret: write one with 'headgate gossip genkey'")
	case len(k.Secrets) > maxSecrets:
		return keyring{}, fmt.Errorf("it holds %d secrets, but the limit is %d", len(k.Secrets), maxSecrets)
	}
	return k, nil
}

func (k *keyring) parseLine(words []string) error {
	switch {
	case words[0] == "turn" && len(words) == 2:
		turn, err := strconv.ParseUint(words[1], 10, 63) // at most 63 bits, so that incrementing it cannot overflow
		if err != nil {
			return errors.New("the keyword 'turn' must be followed by a number")
		}
		k.Turn = turn
		return nil
	case words[0] == "seed" && len(words) == 2:
		k.Seed = words[1]
		return nil
	case words[0] == "retired" && len(words) == 3 && validID(words[1]):
		at, err := time.Parse(time.RFC3339, words[2])
		if err != nil {
			return errors.New("the time is invalid: write it as 2006-01-02T15:04:05Z")
		}
		k.retire(words[1], at)
		return nil
	case len(words) > 1:
		return errors.New("the line is neither a secret nor an entry that the daemon writes")
	}
	s, err := ParseSecret(words[0])
	if err != nil {
		return err
	}
	if !slices.Contains(k.Secrets, s) {
		k.Secrets = append(k.Secrets, s)
	}
	return nil
}

func validID(text string) bool {
	return len(text) == 8 && strings.Trim(text, "0123456789abcdef") == ""
}

func (k *keyring) retire(id string, at time.Time) {
	k.Retired = slices.DeleteFunc(slices.Clone(k.Retired), func(r retiredKey) bool { return r.ID == id })
	k.Retired = append(k.Retired, retiredKey{ID: id, At: at})
	k.Retired = k.Retired[max(0, len(k.Retired)-maxRetired):]
}

func (k keyring) withSecrets(secrets []Secret, now time.Time) keyring {
	next := keyring{Secrets: secrets, Retired: slices.Clone(k.Retired), Seed: k.Seed, Turn: k.Turn}
	for _, s := range k.Secrets {
		if !slices.Contains(secrets, s) {
			next.retire(s.ID(), now)
		}
	}
	next.Retired = slices.DeleteFunc(next.Retired, func(r retiredKey) bool {
		_, valid := next.byID(r.ID)
		return valid
	})
	return next
}

func (k keyring) byID(id string) (Secret, bool) {
	i := slices.IndexFunc(k.Secrets, func(s Secret) bool { return s.ID() == id })
	if i < 0 {
		return Secret{}, false
	}
	return k.Secrets[i], true
}

// retiredAt returns when a rotation retired the key with this ID. It returns false for a key that is valid. Such a key can still be listed
// in Retired, if the administrator has configured it again after its retirement.
func (k keyring) retiredAt(id string) (time.Time, bool) {
	if _, isValid := k.byID(id); isValid {
		return time.Time{}, false
	}
	i := slices.IndexFunc(k.Retired, func(r retiredKey) bool { return r.ID == id })
	if i < 0 {
		return time.Time{}, false
	}
	return k.Retired[i].At, true
}

// openKeyring loads the keyring file, or creates it from the configured secrets. A damaged file is logged, set aside and replaced. With an
// empty path, nothing is stored.
//
// The file normally takes precedence over the configured secrets, because it has the result of any rotation. But if the administrator has
// changed the configured secrets, the first configured secret comes into use. The file's secrets are then only accepted from other hosts.
func openKeyring(path string, configured []Secret, log *slog.Logger) (keyring, error) {
	fromConfig := keyring{Secrets: configured, Seed: joinSecretIDs(configured)}
	if path == "" {
		return fromConfig, nil
	}
	if len(configured) == 0 { // There is nothing to create the file from, so it must exist and be valid.
		return readKeyring(path)
	}
	content, err := readPrivateFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return fromConfig, writeKeyring(path, fromConfig)
	}
	if err != nil {
		return keyring{}, err
	}
	stored, err := parseKeyring(string(content))
	switch {
	case err != nil:
		err = statefile.SetAside(path, err)
		log.Error("the keyring cannot be used: it is put aside, and the configured secret is used", "path", path,
			"aside", statefile.AsidePath(path), "err", err)
		return fromConfig, writeKeyring(path, fromConfig)
	case stored.Seed == fromConfig.Seed: // the configured secrets are unchanged, so keep the result of any rotation
		return stored, nil
	}
	next := keyring{Secrets: slices.Clone(configured), Retired: stored.Retired, Seed: fromConfig.Seed, Turn: stored.Turn}
	if configured[0] != stored.Secrets[0] {
		next.Turn++
		log.Warn("the configured secret was changed: it is used from now on, and the secrets of the keyring are still accepted", "path", path,
			"uses", configured[0].ID())
	}
	for _, s := range stored.Secrets {
		if len(next.Secrets) < maxSecrets && !slices.Contains(next.Secrets, s) {
			next.Secrets = append(next.Secrets, s)
		}
	}
	return next, writeKeyring(path, next)
}

func writeKeyring(path string, k keyring) error {
	if err := statefile.Write(path, []byte(k.text()), 0o600); err != nil {
		return fmt.Errorf("write the keyring: %w", err)
	}
	return nil
}
