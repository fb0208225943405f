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
	// maxSessions limits three things separately: the unused links, the sessions that were opened with links, and the sessions that were
	// opened with one token. When a limit is exceeded, the oldest item is dropped.
	maxSessions = 100
)

// CreateLink issues the secret code for a one-time login link. grant sets the role and lifetime of the session that the link opens.
func (k *Keyring) CreateLink(grant Grant, issuer string) (Issued, error) {
	if err := grant.validate(Session); err != nil {
		return Issued{}, err
	}
	linkEntry, issued := generateSecret(Credential{Kind: link, Role: grant.Role, Issuer: issuer}, linkLifetime)
	linkEntry.Lifetime = cmp.Or(grant.lifetime(), SessionLifetime)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.links = append(k.links, linkEntry)
	if excess := len(k.links) - maxSessions; excess > 0 {
		k.links = k.links[excess:]
	}
	return issued, nil
}

// Redeem opens a session with the code of a link, and uses the link up.
func (k *Keyring) Redeem(code, origin string) (Issued, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	linkEntry, ok := k.find(link, hashSecret(code))
	if !ok {
		return Issued{}, false
	}
	k.links = slices.DeleteFunc(k.links, func(e entry) bool { return e.Hash == linkEntry.Hash })
	session := Credential{Kind: Session, Role: linkEntry.Role, Issuer: linkEntry.Issuer, Origin: origin}
	const noTokenHash = ""
	return k.openSession(session, linkEntry.Lifetime, noTokenHash), true
}

// LogIn opens a session with a token. It returns false if the token is not valid, or if its role allows only metrics.
func (k *Keyring) LogIn(token, origin string) (Issued, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	tokenEntry, ok := k.find(Token, hashSecret(token))
	if !ok || !slices.Contains(Session.Roles(), tokenEntry.Role) {
		return Issued{}, false
	}
	session := Credential{Kind: Session, Role: tokenEntry.Role, Issuer: tokenEntry.HolderName(), Origin: origin}
	return k.openSession(session, SessionLifetime, tokenEntry.Hash), true
}

// openSession succeeds even if the session cannot be saved, because administrators need the dashboard when the disk is full. tokenHash is
// empty for a link.
func (k *Keyring) openSession(c Credential, lifetime time.Duration, tokenHash string) Issued {
	sessionEntry, issued := generateSecret(c, lifetime)
	issued.Name = "session-" + sessionEntry.Hash[:8]
	sessionEntry.Name = issued.Name
	sessionEntry.Parent = tokenHash
	k.issued = append(k.validIssued(), sessionEntry)
	// k.issued is in order of creation, so the first sibling is the oldest.
	var siblings []entry
	for _, other := range k.issued {
		if other.Kind == Session && other.Parent == tokenHash {
			siblings = append(siblings, other)
		}
	}
	if len(siblings) > maxSessions {
		k.issued = slices.DeleteFunc(k.issued, hasName(siblings[0].Name))
	}
	if err := k.save(k.issued); err != nil {
		k.log.Warn("a session of the dashboard will not outlive a restart", "err", err)
	}
	return issued
}
