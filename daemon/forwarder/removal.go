package forwarder

import (
	"errors"
	"net"
	"os"

	"headgate/api/vipclient"
	"headgate/internal/statefile"
	"headgate/vip/conntrack"
	"headgate/vip/nat"
)

// Remove deletes the rules, the connections and the state files of all services. No VIP process may be running.
func Remove(paths vipclient.Paths) error {
	_, servicesErr := os.Stat(paths.Services)
	_, settingsErr := os.Stat(paths.KernelSettings)
	if servicesErr != nil && settingsErr != nil {
		return nil // Neither state file exists, so no service has been set up.
	}
	links, err := net.Interfaces()
	if err != nil {
		return err
	}
	rules, err := nat.Open(paths.KernelSettings)
	if err != nil {
		return err
	}
	defer rules.Close()
	table, err := conntrack.Open()
	if err != nil {
		return err
	}
	defer table.Close()
	// Applying no services removes the rules. Then delete the connections that those rules have marked and translated.
	rulesErr := rules.Apply(nil, &nat.Network{Links: links})
	isTranslated := func(f conntrack.Flow) bool { return f.Backend != f.Service }
	err = errors.Join(rulesErr, table.DeleteFunc(conntrack.Mark, isTranslated))
	if err != nil {
		return err
	}
	return errors.Join(statefile.Remove(paths.Services), statefile.Remove(paths.KernelSettings))
}
