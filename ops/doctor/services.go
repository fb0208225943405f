package doctor

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// conflictingService is a program that can compete with headgate for virtual IP addresses (VIPs) or ports.
type conflictingService struct {
	process, unit string
	effect        string // describes the conflict in a message, and completes the sentence "it ..."
	// takesVIPs is true if the program always manages addresses, so that it must not run on a host where headgate has VIPs.
	takesVIPs bool
}

func conflictingServices() []conflictingService {
	return []conflictingService{
		{process: "keepalived", unit: "keepalived.service", effect: "also moves IP addresses between hosts", takesVIPs: true},
		{process: "ucarp", unit: "ucarp.service", effect: "also moves IP addresses between hosts", takesVIPs: true},
		{process: "corosync", unit: "corosync.service", effect: "may also move IP addresses between hosts"},
		{process: "haproxy", unit: "haproxy.service", effect: "may take the ports of the listeners"},
	}
}

// checkConflictingServices looks for the programs above, whether running or enabled at boot. checkListeners reports actual port conflicts.
func (r *checker) checkConflictingServices(context.Context) {
	linesBefore := len(r.lines)
	pids := r.pidsByName()
	for _, s := range conflictingServices() {
		_, err := os.Lstat(r.systemPath("/etc/systemd/system/multi-user.target.wants/" + s.unit))
		isEnabled := err == nil
		isRunning := pids[s.process] != 0
		switch {
		case isRunning && s.takesVIPs && len(r.Config.VIP.All()) > 0:
			r.fail("%s runs (PID %d) and %s: it may compete with headgate for the same VIP", s.process, pids[s.process], s.effect).
				fix("systemctl disable --now " + s.unit)
		case isRunning:
			r.warn("%s runs (PID %d): it %s", s.process, pids[s.process], s.effect).
				fix("systemctl disable --now " + s.unit + ", unless you need it")
		case isEnabled:
			r.warn("%s starts when this host boots: it %s", s.unit, s.effect).fix("systemctl disable " + s.unit + ", unless you need it")
		}
	}
	if len(r.Config.VIP.All()) > 0 {
		r.checkNetworkd()
	}
	if len(r.lines) == linesBefore {
		r.ok("no other service conflicts with headgate")
	}
}

func (r *checker) pidsByName() map[string]int {
	pids := map[string]int{}
	all, _ := r.procFS().All() // without /proc, no process is found
	for _, p := range all {
		if name := p.Name(); name != "" {
			pids[name] = p.PID
		}
	}
	return pids
}

// checkNetworkd finds the VIP interfaces that systemd-networkd manages. networkd must then be configured to leave other programs'
// routes and routing rules alone (see networkd.conf(5) and systemd.network(5)).
func (r *checker) checkNetworkd() {
	for _, name := range r.Config.OnLinkVIPs().Interfaces() {
		link, err := net.InterfaceByName(name)
		if err != nil {
			continue // the check of the VIPs reports a missing interface
		}
		text, err := os.ReadFile(r.systemPath("/run/systemd/netif/links/" + strconv.Itoa(link.Index)))
		if err != nil || !strings.Contains(string(text), "NETWORK_FILE=") { // networkd does not manage the interface.
			continue
		}
		r.checkNetworkdSettings(name)
	}
}

func (r *checker) checkNetworkdSettings(iface string) {
	for _, key := range []string{"ManageForeignRoutes", "ManageForeignRoutingPolicyRules"} {
		if isSystemdFalse(r.networkdSetting(key)) {
			continue
		}
		r.warn(
			"systemd-networkd manages %s, and removes routes and rules of other programs (%s is not set to no): "+
				"when it reconfigures the interface, connections that were open during a VIP move are cut", iface, key).
			fix(`install -d /etc/systemd/networkd.conf.d && printf '[Network]\n` + key + `=no\n' > /etc/systemd/networkd.conf.d/50-headgate-` +
				strings.ToLower(key) + `.conf && systemctl restart systemd-networkd`)
	}
}

// isSystemdFalse reports whether systemd reads the value as false (see systemd.syntax(7)). An unset value is not false.
func isSystemdFalse(value string) bool {
	return slices.Contains([]string{"no", "false", "off", "0", "n", "f"}, strings.ToLower(value))
}

// As in systemd, drop-ins are read in the order of their names, the last value wins, and a file in /etc replaces a file of the same name in
// /run or /usr/lib.
func (r *checker) networkdSetting(key string) string {
	dropIns := map[string]string{}
	for _, dir := range []string{"/usr/lib", "/run", "/etc"} {
		files, _ := filepath.Glob(r.systemPath(dir + "/systemd/networkd.conf.d/*.conf")) // only an invalid pattern can fail
		for _, f := range files {
			dropIns[filepath.Base(f)] = f
		}
	}
	names := make([]string, 0, len(dropIns))
	for name := range dropIns {
		names = append(names, name)
	}
	slices.Sort(names)
	files := []string{r.systemPath("/etc/systemd/networkd.conf")}
	for _, name := range names {
		files = append(files, dropIns[name])
	}
	value := ""
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		if found, ok := iniValue(string(text), "[Network]", key); ok {
			value = found
		}
	}
	return value
}

func iniValue(text, section, key string) (value string, found bool) {
	currentSection := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			currentSection = line
		}
		name, v, ok := strings.Cut(line, "=")
		if ok && currentSection == section && strings.TrimSpace(name) == key {
			value = strings.TrimSpace(v)
			found = true
		}
	}
	return value, found
}
