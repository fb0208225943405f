package admin

import (
	"strings"

	"headgate/internal/health"
)

// replaceUnitRemedies changes, in place, each remedy that names a systemd unit of this host.
func replaceUnitRemedies(list health.List) {
	for i, c := range list {
		command, comment, _ := strings.Cut(c.Remedy, "#")
		switch {
		case strings.HasPrefix(comment, " on "): // Another host may well have units.
		case strings.HasPrefix(command, "journalctl "), strings.HasPrefix(command, "systemctl status "):
			list[i].Remedy = "headgate status --verbose  # and read the log of the process"
		case strings.TrimSpace(command) == "systemctl restart headgate-vip":
			list[i].Remedy = "headgate vip run  # as root; stop it first if it runs"
		case strings.HasPrefix(command, "systemctl restart "):
			list[i].Remedy = "headgate run  # with the same flags; stop it first"
		}
	}
}
