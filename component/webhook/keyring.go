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

// keyring follows the Secret. A copy on disk lets a restarted daemon answer before it has read the cluster.
type keyring struct {
	config *Config
	log    *slog.Logger

	mu      sync.Mutex // guards what follows
	seen    bool       // the cluster has been read
	text    []byte
	keys    *Keys // nil: none
	serving *tls.Certificate
	renew   time.Time
}

func (r *keyring) restore() {
	keys, err := statefile.Load(r.config.File, ParseKeys)
	if err != nil {
		r.log.Warn("the webhook does not answer until the cluster has been read", "err", err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.seen {
		r.keys = keys
	}
}

// take reads the Secret of a complete snapshot. A damaged one leaves the keys as they are.
func (r *keyring) take(s *snapshot.Snapshot) {
	var text []byte
	kind, _ := snapshot.KindNamed("Secret")
	secret, exists := kind.Find(s, r.config.Secret).(*snapshot.Secret)
	if exists {
		text = secret.Data[SecretKey]
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seen && bytes.Equal(text, r.text) {
		return
	}
	r.seen = true
	r.text = text
	var err error
	switch keys, damage := ParseKeys(text); {
	case !exists:
		r.log.Warn("the webhook is not registered: run headgate webhook install", "secret", r.config.Secret.String())
		r.keys, err = nil, statefile.Remove(r.config.File)
	case damage != nil:
		r.log.Error("the Secret of the webhook cannot be used: run headgate webhook uninstall, then install", "secret", r.config.Secret.String(), "err", damage)
	default:
		r.log.Info("the webhook has its keys", "address", keys.Address, "caExpiry", keys.Expiry())
		r.keys, r.serving, err = keys, nil, statefile.Write(r.config.File, text, 0o600)
	}
	if err != nil {
		r.log.Warn("the keys of the webhook are not stored for a restart", "err", err)
	}
}

// current is nil without keys.
func (r *keyring) current() *Keys {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.keys
}

// certificate issues a new one when the last has reached half of its life.
func (r *keyring) certificate(now time.Time) (_ *tls.Certificate, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.keys == nil {
		return nil, errNoKeys
	}
	if now = now.Round(0); r.serving == nil || now.After(r.renew) || now.Before(r.renew.Add(-servingLife/2)) { // by the wall clock, which may be set back
		r.serving, err = r.keys.issue(now)
		r.renew = now.Add(servingLife / 2)
	}
	return r.serving, err
}
