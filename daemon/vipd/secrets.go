package vipd

import (
	"errors"
	"fmt"
	"io/fs"

	"headgate/group/gossip"
)

// configuredSecrets reads the group's shared secrets from gossip.keyFile.
//
// If that file is unusable but an earlier run has stored a keyring, it returns no secrets and no error, and adds a fault to the status.
// Gossip then uses the stored keyring, so that a damaged file does not cost the host its virtual IPs at the next reboot.
func (p *Process) configuredSecrets() ([]gossip.Secret, error) {
	secrets, err := gossip.ReadSecretFile(p.config.Gossip.KeyFile)
	if err == nil {
		return secrets, nil
	}
	if _, keyringErr := gossip.ReadSecretFile(p.paths.Keyring); keyringErr == nil {
		p.log.Error("gossip.keyFile cannot be used: using the keys of the last run", "err", err)
		p.ConfigFaults = append(p.ConfigFaults, fmt.Sprintf("gossip.keyFile cannot be used, so the keys of the last run are in use (%v): "+
			"repair the file or copy it from another host, and run `systemctl restart headgate-vip`", err))
		return nil, nil
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: 'headgate gossip genkey' writes one; copy it to all hosts", err)
	}
	return nil, fmt.Errorf("gossip.keyFile: %w", err)
}
