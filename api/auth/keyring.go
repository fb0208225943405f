// Package auth issues and checks the credentials of the dashboard and the API: tokens for programs, one-time links, and the
// sessions of browsers. It keeps only their hashes, in one file, so that they outlive a restart. api/dashboard asks it who
// is calling.
package auth

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"headgate/api"
	"headgate/internal/statefile"
)

// shortestSecret keeps out a configured token that could be guessed.
const shortestSecret = 32

// Kind says how a credential is presented.
type Kind string

// The kinds.
const (
	Token   Kind = "token"
	Session Kind = "session"
	link    Kind = "link"
)

// Credential describes a token or a session, without its secret.
type Credential struct {
	Name    string    `json:"name"`
	Kind    Kind      `json:"kind"`
	Role    api.Role  `json:"role"`
	Issuer  string    `json:"issuer"`
	Created time.Time `json:"created,omitzero"`
	Expires time.Time `json:"expires,omitzero"`
}

// Who names the holder in the audit trail.
func (c Credential) Who() string {
	if c.Kind == Token {
		return "token " + c.Name
	}
	return c.Name + " of " + c.Issuer
}

// Issued is a new credential. Its secret cannot be shown again.
type Issued struct {
	Credential
	Secret string `json:"secret"`
}

// entry is an element of the file.
type entry struct {
	Credential
	Hash string `json:"sha256"`
	// Parent is the hash of the token that a session was opened with. The session ends with it.
	Parent string `json:"parent,omitempty"`
	// Lifetime is that of the session that a link opens.
	Lifetime time.Duration `json:"-"`
}

// Keyring holds the credentials. It is safe for concurrent use.
type Keyring struct {
	file string
	log  *slog.Logger

	mu                        sync.Mutex
	issued, configured, links []entry
}

// Open reads the credentials in stateDir. A file that cannot be used is reported and set aside, and lets nobody in.
func Open(stateDir string, log *slog.Logger) *Keyring {
	k := &Keyring{file: filepath.Join(stateDir, "credentials.json"), log: log}
	var err error
	if k.issued, err = statefile.Load(k.file, statefile.JSON[[]entry]); err != nil {
		log.Warn("tokens and sessions are lost: create them again", "file", k.file, "err", err)
	}
	return k
}

// Configure replaces the tokens of the configuration file. The keys are their hashes.
func (k *Keyring) Configure(tokens map[string]Credential) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.configured = nil
	for hash, c := range tokens {
		c.Kind = Token
		c.Issuer = "dashboard.tokens"
		k.configured = append(k.configured, entry{Credential: c, Hash: hash})
	}
}

// Check returns the valid credential of that kind that has the secret.
func (k *Keyring) Check(kind Kind, secret string) (Credential, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	e, ok := k.find(kind, hashOf(secret))
	return e.Credential, ok
}

// find compares hashes, so its timing reveals nothing about a secret.
func (k *Keyring) find(kind Kind, hash string) (entry, bool) {
	for _, list := range [][]entry{k.configured, k.issued, k.links} {
		for _, e := range list {
			if hash != "" && e.Hash == hash && e.Kind == kind && !k.ended(e) {
				return e, true
			}
		}
	}
	return entry{}, false
}

func (k *Keyring) ended(e entry) bool {
	if e.Kind == Session && e.Parent != "" {
		if parent, ok := k.find(Token, e.Parent); !ok || parent.Role != e.Role {
			return true
		}
	}
	return !e.Expires.IsZero() && !time.Now().Before(e.Expires)
}

// valid returns a copy of the issued entries that have not ended.
func (k *Keyring) valid() []entry { return slices.DeleteFunc(slices.Clone(k.issued), k.ended) }

func (k *Keyring) save(entries []entry) error {
	text, err := json.MarshalIndent(entries, "", " ")
	if err == nil {
		err = statefile.WriteExact(k.file, text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the credentials: %w", err)
	}
	return nil
}

// hashOf gives "" for a secret that is too short to be accepted.
func hashOf(secret string) string {
	if len(secret) < shortestSecret {
		return ""
	}
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// mint gives c a secret. A lifetime of 0 does not end.
func mint(c Credential, lifetime time.Duration) (entry, Issued) {
	c.Created = time.Now()
	if lifetime > 0 {
		c.Expires = c.Created.Add(lifetime)
	}
	secret := "headgate_" + rand.Text() // the prefix is for secret scanners
	return entry{Credential: c, Hash: hashOf(secret)}, Issued{c, secret}
}

// Grant says what a new credential allows, and for how long.
type Grant struct {
	Role    api.Role `json:"role"`
	Seconds int32    `json:"seconds,omitempty"`
}

func (g Grant) lifetime() time.Duration { return time.Duration(g.Seconds) * time.Second }

// Roles lists the roles that a credential of this kind may have.
func (k Kind) Roles() []api.Role {
	if k == Token {
		return []api.Role{api.Metrics, api.Viewer, api.Admin}
	}
	return []api.Role{api.Viewer, api.Admin}
}

func (g Grant) check(kind Kind) error {
	if !slices.Contains(kind.Roles(), g.Role) {
		return api.Errorf(http.StatusBadRequest, "role: %q is not known: write viewer or admin, or for a token also metrics", g.Role)
	}
	if g.Seconds < 0 {
		return api.Errorf(http.StatusBadRequest, "seconds: %d is negative: write how long the credential is valid", g.Seconds)
	}
	return nil
}
