// Package auth issues and verifies the credentials for the dashboard and the API: tokens for programs, one-time login links, and browser
// sessions. It stores only hashes of the secrets. Issued tokens and sessions are saved in a file, so they survive a restart.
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

// minSecretLength rejects tokens from the configuration that are short enough to be guessed.
const minSecretLength = 32

// Kind is the type of a credential. A secret is valid only for its own kind.
type Kind string

// A Token is for programs, and a Session is for a browser. A link is a one-time code that opens a Session.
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
	// Origin is the only origin under which a session is valid. A token has none.
	Origin string `json:"origin,omitempty"`
}

func (c Credential) HolderName() string {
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

type entry struct {
	Credential
	Hash string `json:"sha256"`
	// Parent is the hash of the token with which a session was opened. The session ends when that token does.
	Parent string `json:"parent,omitempty"`
	// Lifetime is set only for a link. It is the lifetime of the session that the link will open.
	Lifetime time.Duration `json:"-"`
}

// Keyring holds the credentials. It is safe for concurrent use.
type Keyring struct {
	file string
	log  *slog.Logger

	mu sync.Mutex
	// issued holds the tokens and sessions that were created at run time, and is the only list that is saved. configured holds the tokens from
	// headgate.yaml, and links holds the one-time login links.
	issued, configured, links []entry
}

// Open loads the credentials from stateDir. If the file is damaged, Open logs a warning and sets it aside, and its credentials are lost.
func Open(stateDir string, log *slog.Logger) *Keyring {
	k := &Keyring{file: filepath.Join(stateDir, "credentials.json"), log: log}
	var err error
	k.issued, err = statefile.Load(k.file, statefile.JSON[[]entry])
	if err != nil {
		log.Warn("tokens and sessions are lost: create them again", "file", k.file, "err", err)
	}
	return k
}

// Configure replaces the tokens that come from the configuration file. The map's keys are the SHA-256 hashes of their secrets.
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

func (k *Keyring) Check(kind Kind, secret string) (Credential, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	e, ok := k.find(kind, hashSecret(secret))
	return e.Credential, ok
}

// find needs no constant-time comparison, because a hash reveals nothing about its secret.
func (k *Keyring) find(kind Kind, hash string) (entry, bool) {
	if hash == "" { // The secret was too short to be hashed.
		return entry{}, false
	}
	for _, list := range [][]entry{k.configured, k.issued, k.links} {
		for _, e := range list {
			if e.Hash == hash && e.Kind == kind && !k.hasEnded(e) {
				return e, true
			}
		}
	}
	return entry{}, false
}

func (k *Keyring) hasEnded(e entry) bool {
	// A stored session without an origin was a cookie, which the browser has also sent to other ports.
	if e.Kind == Session && e.Origin == "" {
		return true
	}
	if e.Kind == Session && e.Parent != "" {
		if parent, ok := k.find(Token, e.Parent); !ok || parent.Role != e.Role {
			return true
		}
	}
	return !e.Expires.IsZero() && !time.Now().Before(e.Expires)
}

func (k *Keyring) validIssued() []entry { return slices.DeleteFunc(slices.Clone(k.issued), k.hasEnded) }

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

// For a secret that is too short, hashSecret returns "", which matches no entry.
func hashSecret(secret string) string {
	if len(secret) < minSecretLength {
		return ""
	}
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

func generateSecret(c Credential, lifetime time.Duration) (entry, Issued) {
	c.Created = time.Now()
	if lifetime > 0 {
		c.Expires = c.Created.Add(lifetime)
	}
	secret := "headgate_" + rand.Text() // the prefix lets secret scanners recognize a leaked token
	return entry{Credential: c, Hash: hashSecret(secret)}, Issued{c, secret}
}

// Grant says what a new credential allows, and for how long.
type Grant struct {
	Role    api.Role `json:"role"`
	Seconds int32    `json:"seconds,omitempty"`
}

func (g Grant) lifetime() time.Duration { return time.Duration(g.Seconds) * time.Second }

func (kind Kind) Roles() []api.Role {
	if kind == Token {
		return []api.Role{api.Metrics, api.Viewer, api.Admin}
	}
	return []api.Role{api.Viewer, api.Admin}
}

func (g Grant) validate(kind Kind) error {
	if !slices.Contains(kind.Roles(), g.Role) {
		return api.Errorf(http.StatusBadRequest, "role: %q is not known: write viewer or admin, or for a token also metrics", g.Role)
	}
	if g.Seconds < 0 {
		return api.Errorf(http.StatusBadRequest, "seconds: %d is negative: write how long the credential is valid", g.Seconds)
	}
	return nil
}
