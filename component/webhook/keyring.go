package webhook

import (
	"bytes"
	"crypto/tls"
	"errors"
	"log/slog"
	"sync"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

var errNoKeys = errors.New("the webhook is not registered: run headgate webhook install")

// keyring holds the CA of the admission webhook, and issues the webhook's serving certificate from it. The CA comes from a Secret. A
// copy on disk lets a restarted daemon respond before it has read the cluster.
type keyring struct {
	config *Config
	log    *slog.Logger

	mu          sync.Mutex // guards the fields below
	clusterRead bool
	text        []byte // the Secret's last content, to detect changes
	keys        *Keys  // nil while the webhook is not registered
	serving     *tls.Certificate
	renewAt     time.Time
}

// restore loads the copy from disk, unless the cluster has already been read.
func (r *keyring) restore() {
	keys, err := statefile.Load(r.config.File, ParseKeys)
	if err != nil {
		r.log.Warn("the webhook does not answer until the cluster has been read", "err", err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.clusterRead {
		r.keys = keys
	}
}

// update reads the keys from the Secret in a complete snapshot of the cluster. If the Secret is malformed, the current keys stay.
func (r *keyring) update(s *snapshot.Snapshot) {
	var text []byte
	kind, _ := snapshot.KindNamed("Secret")
	secret, exists := kind.Find(s, r.config.Secret).(*snapshot.Secret)
	if exists {
		text = secret.Data[SecretKey]
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.clusterRead && bytes.Equal(text, r.text) {
		return
	}
	r.clusterRead = true
	r.text = text
	var err error
	keys, parseErr := ParseKeys(text)
	switch {
	case !exists:
		r.log.Warn("the webhook is not registered: run headgate webhook install", "secret", r.config.Secret.String())
		r.keys = nil
		err = statefile.Remove(r.config.File)
	case parseErr != nil:
		r.log.Error("the Secret of the webhook cannot be used: run headgate webhook uninstall, then install",
			"secret", r.config.Secret.String(), "err", parseErr)
	default:
		r.log.Info("the webhook has its keys", "address", keys.Address, "caExpiry", keys.Expiry())
		r.keys = keys
		r.serving = nil // issue a new certificate from the new CA
		err = statefile.Write(r.config.File, text, 0o600)
	}
	if err != nil {
		r.log.Warn("the keys of the webhook are not stored for a restart", "err", err)
	}
}

// current returns the keys, or nil if there are none.
func (r *keyring) current() *Keys {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.keys
}

// certificate returns the serving certificate. It issues a new certificate after half of the lifetime, or if the clock was set back to
// before the certificate was issued.
func (r *keyring) certificate(now time.Time) (_ *tls.Certificate, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.keys == nil {
		return nil, errNoKeys
	}
	// Round(0) drops the monotonic reading, so that the comparisons use the wall clock.
	now = now.Round(0)
	issuedAt := r.renewAt.Add(-servingLifetime / 2)
	if r.serving == nil || now.After(r.renewAt) || now.Before(issuedAt) {
		r.serving, err = r.keys.issue(now)
		r.renewAt = now.Add(servingLifetime / 2)
	}
	return r.serving, err
}
