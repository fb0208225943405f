package vipd

import (
	"errors"
	"fmt"
	"io/fs"

	"headgate/group/gossip"
)

// secretsOfGroup returns no secrets outside a group. A host without VIPs whose key is unusable runs alone, so that it keeps its routes
// to pods and its TCP and UDP services.
func (p *Process) secretsOfGroup() ([]gossip.Secret, error) {
	if p.config.MembersLackKey {
		p.ignoredMembers = p.config.DescribeIgnoredMembers()
		p.log.Warn("this host runs alone", "why", p.ignoredMembers)
	}
	if !p.config.InGroup() {
		return nil, nil
	}
	secrets, err := p.configuredSecrets()
	if err != nil && !p.config.UsesVIPs() {
		p.log.Warn("this host runs alone", "why", err)
		p.ignoredMembers = fmt.Sprintf("gossip.members is ignored (%v): remove the members, or repair the key and "+
			"run 'systemctl restart headgate-vip'", err)
		p.config.MembersLackKey = true
		return nil, nil
	}
	return secrets, err
}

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
