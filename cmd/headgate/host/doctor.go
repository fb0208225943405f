package host

import (
	"github.com/spf13/cobra"

	"headgate/ops/doctor"
)

func newDoctor() *cobra.Command {
	return checkCommand(&cobra.Command{
		Use:   "doctor",
		Short: "Check this host and its network, and show how to fix each fault",
		Long: `doctor first lists the conditions of the running host, as 'headgate status' does. It fails for an error of
the host itself, such as a hung nginx worker or a daemon that does not respond, and warns about the others.

Then it runs all tests of 'headgate check', and adds tests of the network around this host:

  - the capabilities of the VIP process
  - the secret and the ports of the group; whether each other edge host answers and has the same secret; the MTU
    of the path to each of them
  - each TCP port of the hosts, the VIPs and the services: another host connects to those of this one, and this one to
    those of the others; the firewall of this host
  - each VIP: its interface, whether it is in the interface's network, and who answers for it
  - whether some of the pods can be reached
  - conflicting services: keepalived, the distribution's nginx, settings of systemd-networkd

Each fault comes with the command that fixes it. Nothing is changed, and no secret is shown. doctor sends a few packets:
probes for VIPs, a gossip handshake and pings to the other edge hosts, one connection to each port, and connections to a few pods.
Run it as root: other users cannot run all checks.

Exit codes:
  0  no check failed; there may be warnings
  1  a check failed
  3  invalid usage`,
		Example: `  headgate doctor
  headgate doctor -o json | jq -r '.lines[] | select(.verdict == "fail") | .message + " -> " + .fix'`,
	}, doctor.Doctor)
}
