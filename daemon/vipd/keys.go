package vipd

import (
	"log/slog"
	"sync"

	"headgate/group/gossip"
	"headgate/vip/heartbeat"
)

// keys brings the secrets of gossip to the detectors.
type keys struct {
	mu       sync.Mutex // guards the rest
	secrets  []gossip.Secret
	detector *heartbeat.Detector
	log      *slog.Logger
}

// heartbeatLabel derives the detectors' key from the secret.
const heartbeatLabel = "heartbeat"

func (k *keys) set(secrets []gossip.Secret) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.secrets = secrets
	k.pass()
}

func (k *keys) follow(d *heartbeat.Detector, log *slog.Logger) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.detector = d
	k.log = log
	k.pass()
}

func (k *keys) pass() {
	if k.detector == nil {
		return
	}
	if err := k.detector.SetKeys(derived(k.secrets, heartbeatLabel)); err != nil {
		k.log.Error("the heartbeats keep the old key", "err", err)
	}
}

func (k *keys) labelled(label string) [][]byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	return derived(k.secrets, label)
}

func derived(secrets []gossip.Secret, label string) [][]byte {
	var list [][]byte
	for _, s := range secrets {
		list = append(list, s.Key(label))
	}
	return list
}
