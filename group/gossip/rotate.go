package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"headgate/internal/wakeup"
)

// Outcome is the result of a key rotation step on one host. A rotation replaces the secret that all hosts of the group share.
type Outcome struct {
	// Host is the name of a member, or the address of a configured peer that has not joined.
	Host string `json:"host"`
	// OK is true if the host has the new key.
	OK bool `json:"ok"`
	// Message describes the state of the host, or tells the operator what to do.
	Message string `json:"message"`
}

// Rotation is the result of RotateKey or FinishRotation.
type Rotation struct {
	// Old and New are the IDs of the keys.
	Old string `json:"old"`
	New string `json:"new"`
	// Used is true if the new key is in use.
	Used bool `json:"used"`
	// Finished is true if the old key is no longer accepted.
	Finished bool `json:"finished"`
	// Hosts has the outcome for each host, starting with the local host.
	Hosts []Outcome `json:"hosts"`
}

// ErrRotation is wrapped by the error of a rotation that was refused or rolled back. The keys are then unchanged.
var ErrRotation = errors.New("the key was not rotated")

// RotateKey generates a new secret and distributes it to all members without interrupting gossip. It takes three steps:
//  1. All members accept the new key in addition to the old key.
//  2. All members start to encrypt with the new key.
//  3. All members retire the old key.
//
// If step 1 fails on a member, RotateKey rolls it back and returns the outcomes with ErrRotation. Step 3 is skipped if step 2 failed
// on a member or a configured peer is absent. Such a peer can return with the old key and fetch the new key, until FinishRotation is
// called.
//
// Anyone who has the current secret can join and receive the new secret. After a leak, write a new secret file on all hosts instead.
func (g *Gossip) RotateKey(ctx context.Context) (Rotation, error) {
	if !g.rotating.TryLock() {
		return Rotation{}, fmt.Errorf("%w: another rotation is under way", ErrRotation)
	}
	defer g.rotating.Unlock()
	ring := *g.ring.Load()
	old, fresh := ring.Secrets[0], NewSecret()
	r := Rotation{Old: old.ID(), New: fresh.ID()}
	if err := g.mayRotate(ring); err != nil {
		return r, err
	}
	if err := g.change(func(k keyring) (keyring, error) { return accept(k, fresh) }); err != nil {
		return r, fmt.Errorf("%w: %w", ErrRotation, err)
	}
	added, failed := g.onMembers(ctx, request{Op: opAdd, Secret: fresh.Reveal()})
	if failed {
		g.onMembers(ctx, request{Op: opForget, ID: fresh.ID()})
		err := g.change(func(k keyring) (keyring, error) { return forget(k, fresh.ID()) })
		r.Hosts = added
		return r, errors.Join(fmt.Errorf("%w: a member could not take the new key, so it was taken back everywhere", ErrRotation), err)
	}
	if err := g.change(func(k keyring) (keyring, error) { return use(k, fresh.ID(), time.Now()) }); err != nil {
		return r, fmt.Errorf("%w: %w", ErrRotation, err)
	}
	r.Used = true
	outcomes, failed := g.onMembers(ctx, request{Op: opUse, ID: fresh.ID()})
	r.Hosts = append([]Outcome{{Host: g.cfg.Host, OK: true, Message: "uses the new key"}}, outcomes...)
	away := g.away(ctx)
	r.Hosts = append(r.Hosts, away...)
	if failed || len(away) > 0 {
		return r, nil
	}
	return g.retireOld(ctx, r)
}

func (g *Gossip) mayRotate(ring keyring) error {
	switch {
	case g.cfg.Keyring == "":
		return fmt.Errorf("%w: no keyring file is configured, so a restart would bring the old key back", ErrRotation)
	case g.refused():
		return fmt.Errorf("%w: %s", ErrRotation, g.Clash())
	case len(ring.Secrets) > 1:
		return fmt.Errorf("%w: the rotation before is not finished (%d keys are accepted): finish it first", ErrRotation, len(ring.Secrets))
	}
	return nil
}

// FinishRotation completes an unfinished rotation, so that all members accept only the key that this host uses.
// If a member cannot use that key, FinishRotation returns ErrRotation and retires nothing. The result also lists the absent peers, to
// which the operator must copy the secret by hand.
func (g *Gossip) FinishRotation(ctx context.Context) (Rotation, error) {
	if !g.rotating.TryLock() {
		return Rotation{}, fmt.Errorf("%w: another rotation is under way", ErrRotation)
	}
	defer g.rotating.Unlock()
	ring := g.ring.Load()
	r := Rotation{New: ring.Secrets[0].ID(), Used: true}
	if len(ring.Secrets) > 1 {
		r.Old = ring.Secrets[1].ID()
	}
	used, failed := g.onMembers(ctx, request{Op: opUse, ID: r.New})
	if failed {
		r.Hosts = used
		return r, fmt.Errorf("%w: a member does not use the key %s", ErrRotation, r.New)
	}
	r, err := g.retireOld(ctx, r)
	for _, o := range g.away(ctx) {
		o.Message = "away: it is refused until it gets the keyring of a host as its secret file, unless it had the new key already"
		r.Hosts = append(r.Hosts, o)
	}
	return r, err
}

// retireOldKeys makes the other members, and then this host, stop accepting all keys except rotation.New.
func (g *Gossip) retireOld(ctx context.Context, r Rotation) (Rotation, error) {
	outcomes, failed := g.onMembers(ctx, request{Op: opRetire, ID: r.New})
	own := Outcome{Host: g.cfg.Host, OK: true, Message: "accepts the new key alone"}
	if err := g.change(func(k keyring) (keyring, error) { return retire(k, r.New, time.Now()) }); err != nil {
		own = Outcome{Host: g.cfg.Host, Message: err.Error()}
		failed = true
	}
	r.Hosts = append([]Outcome{own}, outcomes...)
	r.Finished = !failed
	return r, nil
}

// sendToOtherMembers sends the request to each other member in turn. The boolean result is true if it failed on any member.
func (g *Gossip) onMembers(ctx context.Context, r request) ([]Outcome, bool) {
	var list []Outcome
	failed := false
	for _, m := range g.Members() {
		if m.Name == g.cfg.Host {
			continue
		}
		o := g.onMember(ctx, m, r)
		failed = failed || !o.OK
		list = append(list, o)
	}
	return list, failed
}

func (g *Gossip) onMember(ctx context.Context, m Member, r request) Outcome {
	who, a, err := g.send(ctx, m.Name, r)
	o := Outcome{Host: m.Name}
	switch {
	case err != nil:
		o.Message = fmt.Sprintf("%s: %v", r.Op, err)
	case who.Verdict != welcome:
		o.Message = fmt.Sprintf("%s: refused (%s)", r.Op, who.Verdict)
	case who.Host != m.Name:
		o.Message = fmt.Sprintf("%s: host %q answers at %s", r.Op, who.Host, m.Address)
	case a.Error != "":
		o.Message = fmt.Sprintf("%s: %s", r.Op, a.Error)
	default:
		o.OK, o.Message = true, done(r.Op)
	}
	return o
}

func done(op operation) string {
	switch op {
	case opAdd:
		return "accepts the new key"
	case opUse:
		return "uses the new key"
	case opRetire:
		return "accepts the new key alone"
	case opForget:
		return "has forgotten the new key"
	case opHello:
	}
	return "answered"
}

// absentPeerOutcomes returns an Outcome for each configured peer that is not currently a member.
func (g *Gossip) away(ctx context.Context) []Outcome {
	var list []Outcome
	for _, at := range g.missing(ctx) {
		list = append(list, Outcome{Host: at.String(), Message: "away: it fetches the new key when it comes back, until 'headgate gossip rotate-key --finish'"})
	}
	return list
}

// applyOperation carries out the rotation step that another host requests. The caller must have authenticated that host.
func (g *Gossip) perform(r request) answer {
	var err error
	switch r.Op {
	case opHello:
	case opAdd:
		var s Secret
		if s, err = ParseSecret(r.Secret); err == nil {
			err = g.change(func(k keyring) (keyring, error) { return accept(k, s) })
		}
	case opUse:
		err = g.change(func(k keyring) (keyring, error) { return use(k, r.ID, time.Now()) })
	case opRetire:
		err = g.change(func(k keyring) (keyring, error) { return retire(k, r.ID, time.Now()) })
	case opForget:
		err = g.change(func(k keyring) (keyring, error) { return forget(k, r.ID) })
	default:
		err = unknownOperation(r.Op)
	}
	if err != nil {
		return answer{Error: err.Error()}
	}
	return answer{}
}

// The next four functions are the steps of a rotation. Each returns a new keyring, and is pure and idempotent.
// The first secret of a keyring is the key in use. The other secrets are only accepted from peers.

// acceptKey adds s to the accepted keys.
func accept(k keyring, s Secret) (keyring, error) {
	switch {
	case slices.Contains(k.Secrets, s):
		return k, nil
	case len(k.Secrets) > 1:
		return k, fmt.Errorf("the rotation before is not finished here (%d keys are accepted)", len(k.Secrets))
	}
	return k.keep(append(slices.Clone(k.Secrets), s), time.Time{}), nil
}

// useKey makes an accepted key the key in use. If that is a change, it increments Turn, the version of the keyring.
func use(k keyring, id string, now time.Time) (keyring, error) {
	s, ok := k.byID(id)
	if !ok {
		return k, fmt.Errorf("the key %s is not accepted here", id)
	}
	others := slices.DeleteFunc(slices.Clone(k.Secrets), func(other Secret) bool { return other == s })
	next := k.keep(append([]Secret{s}, others...), now)
	if k.Secrets[0] != s {
		next.Turn++
	}
	return next, nil
}

// retireOtherKeys retires all keys except id, which must be the key in use.
func retire(k keyring, id string, now time.Time) (keyring, error) {
	if k.Secrets[0].ID() != id {
		return k, fmt.Errorf("the key in use here is %s, not %s", k.Secrets[0].ID(), id)
	}
	return k.keep(k.Secrets[:1:1], now), nil
}

// forgetKey undoes acceptKey. It removes the key without recording it as retired.
func forget(k keyring, id string) (keyring, error) {
	if k.Secrets[0].ID() == id {
		return k, fmt.Errorf("the key %s is in use here", id)
	}
	rest := slices.DeleteFunc(slices.Clone(k.Secrets), func(s Secret) bool { return s.ID() == id })
	return keyring{Secrets: rest, Retired: k.Retired, Seed: k.Seed, Turn: k.Turn}, nil
}

// adoptPeerKeyring takes the secrets from a peer's response if the peer's keyring is newer than the local keyring.
func (g *Gossip) catchUp(a answer) error {
	if len(a.Secrets) == 0 || len(a.Secrets) > maxSecrets {
		return nil
	}
	var fresh []Secret
	for _, text := range a.Secrets {
		s, err := ParseSecret(text)
		if err != nil {
			return err
		}
		fresh = append(fresh, s)
	}
	return g.change(func(k keyring) (keyring, error) {
		if a.Turn <= k.Turn {
			return k, nil // a rotation has updated this host in the meantime
		}
		next := k.keep(fresh, time.Now())
		next.Turn = a.Turn
		return next, nil
	})
}

// updateKeyring applies step to the keyring. All keyring changes go through this method. It first writes the keyring file, then
// updates memberlist, and finally calls OnKeys for the components that derive their own keys from the secrets.
func (g *Gossip) change(step func(keyring) (keyring, error)) error {
	g.ringMu.Lock()
	defer g.ringMu.Unlock()
	k := *g.ring.Load()
	next, err := step(k)
	if err != nil || slices.Equal(k.Secrets, next.Secrets) && k.Turn == next.Turn {
		return err
	}
	if g.cfg.Keyring != "" {
		if err := writeKeyring(g.cfg.Keyring, next); err != nil {
			return err
		}
	}
	if err := g.install(next); err != nil {
		return err
	}
	g.ring.Store(&next)
	g.cfg.OnKeys(slices.Clone(next.Secrets))
	g.cfg.Log.Info("gossip keys changed", "uses", next.Secrets[0].ID(), "accepts", idList(next.Secrets))
	wakeup.Send(g.changed)
	return nil
}

// installKeys updates the encryption keys of memberlist. It only ever removes the last key of memberlist's list, to avoid a data race:
// in v0.7.0, removing any other key modifies a slice that concurrent readers still hold.
func (g *Gossip) install(next keyring) error {
	wanted := make([][]byte, 0, len(next.Secrets))
	for _, s := range next.Secrets {
		key := s.Key(gossipLabel)
		wanted = append(wanted, key)
		if err := g.keys.AddKey(key); err != nil {
			return fmt.Errorf("add a key: %w", err)
		}
	}
	if err := g.keys.UseKey(wanted[0]); err != nil {
		return fmt.Errorf("use a key: %w", err)
	}
	for {
		keys := g.keys.GetKeys()
		last := keys[len(keys)-1]
		if slices.ContainsFunc(wanted, func(key []byte) bool { return bytes.Equal(key, last) }) {
			return nil
		}
		if err := g.keys.RemoveKey(last); err != nil {
			return fmt.Errorf("remove a key: %w", err)
		}
	}
}
