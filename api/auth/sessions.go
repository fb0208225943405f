package auth

import (
	"cmp"
	"slices"
	"time"
)

const (
	// SessionLifetime is how long a dashboard session lasts, unless its login link sets a different lifetime.
	SessionLifetime = 12 * time.Hour
	linkLifetime    = 10 * time.Minute
	// maxSessions is the limit for each of these: unused links, sessions opened with links, and sessions opened with one token.
	// When a limit is exceeded, the oldest item is dropped.
	mostSessions = 100
)

// CreateLink issues the secret code for a one-time login link. grant sets the role and lifetime of the session that the link opens.
func (k *Keyring) CreateLink(g Grant, issuer string) (Issued, error) {
	if err := g.check(Session); err != nil {
		return Issued{}, err
	}
	e, issued := mint(Credential{Kind: link, Role: g.Role, Issuer: issuer}, linkLifetime)
	e.Lifetime = cmp.Or(g.lifetime(), SessionLifetime)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.links = append(k.links[max(0, len(k.links)+1-mostSessions):], e)
	return issued, nil
}

// Redeem opens a session with the code of a login link, and invalidates the code. It returns false if the code is not valid.
func (k *Keyring) Redeem(code string) (Issued, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	l, ok := k.find(link, hashOf(code))
	if !ok {
		return Issued{}, false
	}
	k.links = slices.DeleteFunc(k.links, func(e entry) bool { return e.Hash == l.Hash })
	return k.openSession(Credential{Kind: Session, Role: l.Role, Issuer: l.Issuer}, l.Lifetime, ""), true
}

// LogIn opens a session with a token. It returns false if the token is not valid, or if its role allows only metrics.
func (k *Keyring) LogIn(token string) (Issued, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	t, ok := k.find(Token, hashOf(token))
	if !ok || !slices.Contains(Session.Roles(), t.Role) {
		return Issued{}, false
	}
	return k.openSession(Credential{Kind: Session, Role: t.Role, Issuer: t.Who()}, SessionLifetime, t.Hash), true
}

// openSession creates a session. tokenHash identifies the token that was used to log in, and is empty for a link.
// It succeeds even if the session cannot be saved, because administrators need the dashboard when the disk is full.
func (k *Keyring) openSession(c Credential, lifetime time.Duration, parent string) Issued {
	e, issued := mint(c, lifetime)
	issued.Name = "session-" + e.Hash[:8]
	e.Name = issued.Name
	e.Parent = parent
	k.issued = append(k.valid(), e)
	siblings := slices.DeleteFunc(slices.Clone(k.issued), func(o entry) bool { return o.Kind != Session || o.Parent != parent })
	if len(siblings) > mostSessions {
		k.issued = slices.DeleteFunc(k.issued, named(siblings[0].Name))
	}
	if err := k.save(k.issued); err != nil {
		k.log.Warn("a session of the dashboard will not outlive a restart", "err", err)
	}
	return issued
}
