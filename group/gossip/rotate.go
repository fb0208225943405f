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

// A rotation replaces the secret that all hosts of the group share. In this file, "key" and "secret" mean the same.
//
// Each host has a keyring, which is a list of keys. During a rotation, the list goes from [old] through [old, new] and [new, old] to [new].

// Outcome is the result of one step of a rotation on one host.
type Outcome struct {
	// Host is the name of a member, or the address of a configured peer that has not joined.
	Host    string `json:"host"`
	OK      bool   `json:"ok"`
	Message string `json:"message"`
}

// Rotation is the result of RotateKey or FinishRotation.
type Rotation struct {
	// Old and New are the IDs of the keys.
	Old  string `json:"old"`
	New  string `json:"new"`
	Used bool   `json:"used"`
	// Finished is true if the old key is no longer accepted.
	Finished bool      `json:"finished"`
	Hosts    []Outcome `json:"hosts"`
}

// ErrRotation is wrapped by the error of a rotation that was refused or rolled back. The keys are then unchanged.
var ErrRotation = errors.New("the key was not rotated")

// RotateKey generates a new secret and distributes it to all members without interrupting gossip. It takes three steps:
//  1. All members accept the new key in addition to the old key.
//  2. All members start to encrypt with the new key.
//  3. All members retire the old key.
//
// If step 1 fails on a member, or step 2 on this host, RotateKey rolls step 1 back and returns ErrRotation.
//
// Step 3 is skipped if step 2 has failed on a member, or if a configured peer is absent, for example because it is switched off. The
// members then still accept the old key, so the absent host can join again and fetch the new key. After that, the operator calls
// FinishRotation.
//
// Anyone who has the current secret can join and receive the new secret. After a leak, write a new secret file on all hosts instead.
func (g *Gossip) RotateKey(ctx context.Context) (Rotation, error) {
	if !g.rotationMu.TryLock() {
		return Rotation{}, fmt.Errorf("%w: another rotation is under way", ErrRotation)
	}
	defer g.rotationMu.Unlock()
	ring := *g.secretRing.Load()
	oldSecret, newSecret := ring.Secrets[0], NewSecret()
	rotation := Rotation{Old: oldSecret.ID(), New: newSecret.ID()}
	if err := g.checkCanRotate(ring); err != nil {
		return rotation, err
	}
	if err := g.updateKeyring(func(k keyring) (keyring, error) { return acceptKey(k, newSecret) }); err != nil {
		return rotation, fmt.Errorf("%w: %w", ErrRotation, err)
	}
	addOutcomes, failed := g.sendToOtherMembers(ctx, request{Op: opAdd, Secret: newSecret.Reveal()})
	if failed {
		rotation.Hosts = addOutcomes
		err := fmt.Errorf("%w: an edge host could not take the new key, so the key was removed from all hosts again", ErrRotation)
		return rotation, errors.Join(err, g.withdrawKey(ctx, newSecret.ID()))
	}
	if err := g.updateKeyring(func(k keyring) (keyring, error) { return useKey(k, newSecret.ID(), time.Now()) }); err != nil {
		return rotation, errors.Join(fmt.Errorf("%w: %w", ErrRotation, err), g.withdrawKey(ctx, newSecret.ID()))
	}
	rotation.Used = true
	useOutcomes, failed := g.sendToOtherMembers(ctx, request{Op: opUse, ID: newSecret.ID()})
	rotation.Hosts = append([]Outcome{{Host: g.cfg.Host, OK: true, Message: "uses the new key"}}, useOutcomes...)
	// Step 3: retire the old key, unless some host may still depend on it.
	absentPeers := g.absentPeerOutcomes(ctx)
	rotation.Hosts = append(rotation.Hosts, absentPeers...)
	if failed || len(absentPeers) > 0 {
		return rotation, nil
	}
	return g.retireOldKeys(ctx, rotation)
}

func (g *Gossip) withdrawKey(ctx context.Context, id string) error {
	g.sendToOtherMembers(ctx, request{Op: opForget, ID: id})
	return g.updateKeyring(func(k keyring) (keyring, error) { return forgetKey(k, id) })
}

func (g *Gossip) checkCanRotate(ring keyring) error {
	switch {
	case g.cfg.Keyring == "":
		return fmt.Errorf("%w: no keyring file is configured, so a restart would bring the old key back", ErrRotation)
	case g.refusesToServe():
		return fmt.Errorf("%w: %s", ErrRotation, g.NameClashMessage())
	case len(ring.Secrets) > 1:
		return fmt.Errorf("%w: the previous rotation is not finished (%d keys are accepted): finish it first", ErrRotation, len(ring.Secrets))
	}
	return nil
}

// FinishRotation completes a rotation whose step 3 was skipped, so that all members accept only the key that this host uses. It first
// repeats step 2. If a member cannot use the key, FinishRotation returns ErrRotation and retires nothing.
//
// An absent peer does not stop it. The result lists such peers, and the operator must copy the new secret to them by hand.
func (g *Gossip) FinishRotation(ctx context.Context) (Rotation, error) {
	if !g.rotationMu.TryLock() {
		return Rotation{}, fmt.Errorf("%w: another rotation is under way", ErrRotation)
	}
	defer g.rotationMu.Unlock()
	ring := g.secretRing.Load()
	rotation := Rotation{New: ring.Secrets[0].ID(), Used: true}
	if len(ring.Secrets) > 1 {
		rotation.Old = ring.Secrets[1].ID()
	}
	useOutcomes, failed := g.sendToOtherMembers(ctx, request{Op: opUse, ID: rotation.New})
	if failed {
		rotation.Hosts = useOutcomes
		return rotation, fmt.Errorf("%w: an edge host does not use the key %s", ErrRotation, rotation.New)
	}
	rotation, err := g.retireOldKeys(ctx, rotation)
	for _, outcome := range g.absentPeerOutcomes(ctx) {
		outcome.Message = "away: unless it already has the new key, " +
			"it is refused until you copy the keyring of another host to its gossip.keyFile"
		rotation.Hosts = append(rotation.Hosts, outcome)
	}
	return rotation, err
}

func (g *Gossip) retireOldKeys(ctx context.Context, rotation Rotation) (Rotation, error) {
	outcomes, failed := g.sendToOtherMembers(ctx, request{Op: opRetire, ID: rotation.New})
	localOutcome := Outcome{Host: g.cfg.Host, OK: true, Message: "accepts only the new key"}
	if err := g.updateKeyring(func(k keyring) (keyring, error) { return retireOtherKeys(k, rotation.New, time.Now()) }); err != nil {
		localOutcome = Outcome{Host: g.cfg.Host, Message: err.Error()}
		failed = true
	}
	rotation.Hosts = append([]Outcome{localOutcome}, outcomes...)
	rotation.Finished = !failed
	return rotation, nil
}

func (g *Gossip) sendToOtherMembers(ctx context.Context, req request) ([]Outcome, bool) {
	var outcomes []Outcome
	failed := false
	for _, m := range g.Members() {
		if m.Name == g.cfg.Host {
			continue
		}
		outcome := g.sendToMember(ctx, m, req)
		failed = failed || !outcome.OK
		outcomes = append(outcomes, outcome)
	}
	return outcomes, failed
}

func (g *Gossip) sendToMember(ctx context.Context, m Member, req request) Outcome {
	identity, response, err := g.send(ctx, m.Name, req)
	outcome := Outcome{Host: m.Name}
	switch {
	case err != nil:
		outcome.Message = fmt.Sprintf("%s: %v", req.Op, err)
	case identity.Verdict != welcome:
		outcome.Message = fmt.Sprintf("%s: refused (%s)", req.Op, identity.Verdict)
	case identity.Host != m.Name:
		outcome.Message = fmt.Sprintf("%s: host %q answers at %s", req.Op, identity.Host, m.Address)
	case response.Error != "":
		outcome.Message = fmt.Sprintf("%s: %s", req.Op, response.Error)
	default:
		outcome.OK = true
		outcome.Message = successMessage(req.Op)
	}
	return outcome
}

func successMessage(op operation) string {
	switch op {
	case opAdd:
		return "accepts the new key"
	case opUse:
		return "uses the new key"
	case opRetire:
		return "accepts only the new key"
	case opForget:
		return "has forgotten the new key"
	default:
		return "answered"
	}
}

func (g *Gossip) absentPeerOutcomes(ctx context.Context) []Outcome {
	var outcomes []Outcome
	for _, address := range g.missingPeers(ctx) {
		outcomes = append(outcomes, Outcome{
			Host: address.String(), Message: "away: it fetches the new key if it comes back before you run 'headgate gossip rotate-key --finish'",
		})
	}
	return outcomes
}

// The caller must have authenticated the requesting host.
func (g *Gossip) applyOperation(req request) peerResponse {
	var err error
	switch req.Op {
	case opHello:
	case opAdd:
		var s Secret
		s, err = ParseSecret(req.Secret)
		if err == nil {
			err = g.updateKeyring(func(k keyring) (keyring, error) { return acceptKey(k, s) })
		}
	case opUse:
		err = g.updateKeyring(func(k keyring) (keyring, error) { return useKey(k, req.ID, time.Now()) })
	case opRetire:
		err = g.updateKeyring(func(k keyring) (keyring, error) { return retireOtherKeys(k, req.ID, time.Now()) })
	case opForget:
		err = g.updateKeyring(func(k keyring) (keyring, error) { return forgetKey(k, req.ID) })
	default:
		err = unknownOperation(req.Op)
	}
	if err != nil {
		return peerResponse{Error: err.Error()}
	}
	return peerResponse{}
}

// The next four functions are the steps of a rotation. Each returns a new keyring, and is pure and idempotent.

func acceptKey(k keyring, s Secret) (keyring, error) {
	switch {
	case slices.Contains(k.Secrets, s):
		return k, nil
	case len(k.Secrets) > 1:
		return k, fmt.Errorf("the previous rotation is not finished here (%d keys are accepted)", len(k.Secrets))
	}
	// withSecrets records the keys that it removes as retired at the given time. Here it removes none, so the time is not used.
	return k.withSecrets(append(slices.Clone(k.Secrets), s), time.Time{}), nil
}

func useKey(k keyring, id string, now time.Time) (keyring, error) {
	s, ok := k.byID(id)
	if !ok {
		return k, fmt.Errorf("the key %s is not accepted here", id)
	}
	others := slices.DeleteFunc(slices.Clone(k.Secrets), func(other Secret) bool { return other == s })
	next := k.withSecrets(append([]Secret{s}, others...), now)
	if k.Secrets[0] != s {
		next.Turn++
	}
	return next, nil
}

func retireOtherKeys(k keyring, id string, now time.Time) (keyring, error) {
	if k.Secrets[0].ID() != id {
		return k, fmt.Errorf("the key in use here is %s, not %s", k.Secrets[0].ID(), id)
	}
	return k.withSecrets([]Secret{k.Secrets[0]}, now), nil
}

func forgetKey(k keyring, id string) (keyring, error) {
	if k.Secrets[0].ID() == id {
		return k, fmt.Errorf("the key %s is in use here", id)
	}
	remainingSecrets := slices.DeleteFunc(slices.Clone(k.Secrets), func(s Secret) bool { return s.ID() == id })
	return keyring{Secrets: remainingSecrets, Retired: k.Retired, Seed: k.Seed, Turn: k.Turn}, nil
}

func (g *Gossip) adoptPeerKeyring(response peerResponse) error {
	if len(response.Secrets) == 0 || len(response.Secrets) > maxSecrets {
		return nil
	}
	var peerSecrets []Secret
	for _, text := range response.Secrets {
		s, err := ParseSecret(text)
		if err != nil {
			return err
		}
		peerSecrets = append(peerSecrets, s)
	}
	return g.updateKeyring(func(k keyring) (keyring, error) {
		if response.KeyringVersion <= k.Turn {
			return k, nil // a rotation has updated this host in the meantime
		}
		next := k.withSecrets(peerSecrets, time.Now())
		next.Turn = response.KeyringVersion
		return next, nil
	})
}

// All keyring changes go through this method.
func (g *Gossip) updateKeyring(change func(keyring) (keyring, error)) error {
	g.secretRingMu.Lock()
	defer g.secretRingMu.Unlock()
	current := *g.secretRing.Load()
	next, err := change(current)
	if err != nil {
		return err
	}
	if slices.Equal(current.Secrets, next.Secrets) && current.Turn == next.Turn {
		return nil
	}
	if g.cfg.Keyring != "" {
		if err := writeKeyring(g.cfg.Keyring, next); err != nil {
			return err
		}
	}
	if err := g.installKeys(next); err != nil {
		return err
	}
	g.secretRing.Store(&next)
	g.cfg.OnKeys(slices.Clone(next.Secrets))
	g.cfg.Log.Info("gossip keys changed", "uses", next.Secrets[0].ID(), "accepts", joinSecretIDs(next.Secrets))
	wakeup.Send(g.changed)
	return nil
}

// The key in use changes directly from the old one to the first key of next, because the peers may not know any other key.
func (g *Gossip) installKeys(next keyring) error {
	wanted := make([][]byte, 0, len(next.Secrets))
	for _, s := range next.Secrets {
		wanted = append(wanted, s.Key(gossipLabel))
	}
	if err := g.encryptionKeys.AddKey(wanted[0]); err != nil {
		return fmt.Errorf("add a key: %w", err)
	}
	if err := g.encryptionKeys.UseKey(wanted[0]); err != nil { // moves the key to the front of the list
		return fmt.Errorf("use a key: %w", err)
	}
	// Remove keys from the end of the list until no unwanted key is left. In memberlist v0.7.0, removing any other key would be a data race:
	// RemoveKey would shift the elements of a slice that other goroutines are reading.
	//
	// A wanted key that follows an unwanted one is therefore removed too, and added again below. A packet that arrives with key C in that
	// moment is lost, which gossip tolerates. The steps of a rotation never cause this.
	isUnwanted := func(key []byte) bool {
		return !slices.ContainsFunc(wanted, func(wantedKey []byte) bool { return bytes.Equal(wantedKey, key) })
	}
	for keys := g.encryptionKeys.GetKeys(); slices.ContainsFunc(keys, isUnwanted); keys = g.encryptionKeys.GetKeys() {
		if err := g.encryptionKeys.RemoveKey(keys[len(keys)-1]); err != nil {
			return fmt.Errorf("remove a key: %w", err)
		}
	}
	for _, key := range wanted[1:] {
		if err := g.encryptionKeys.AddKey(key); err != nil { // does nothing if memberlist has the key already
			return fmt.Errorf("add a key: %w", err)
		}
	}
	return nil
}
