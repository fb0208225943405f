package doctor

import (
	"context"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
)

// capability is a Linux capability (see capabilities(7)) that the VIP process uses. That process manages the virtual IP addresses.
type capability struct {
	name string
	bit  uint
	why  string
	// required is false if a missing capability only deserves a warning.
	must bool
}

func vipCapabilities() []capability {
	return []capability{
		{"CAP_NET_ADMIN", unix.CAP_NET_ADMIN, "it takes addresses", true},
		{"CAP_NET_RAW", unix.CAP_NET_RAW, "it speaks ARP and NDP", true},
		{"CAP_SYS_NICE", unix.CAP_SYS_NICE, "with the real-time scheduler a busy host is not taken for a dead one", false},
	}
}

// checkCapabilities checks the capabilities of the running VIP process. If none is running, it checks the caller's capabilities,
// because the caller is probably about to start it.
func (r *run) capabilities(ctx context.Context) {
	if !r.Config.SharesAddresses() {
		r.ok("no VIP is configured: the VIP process needs only CAP_NET_ADMIN, for routes to pods")
		return
	}
	checked := r.procFS().Self()
	whose := "this user"
	if status, err := vipclient.Ask(ctx, vipclient.PathsOf(r.Config)); err == nil {
		checked = r.procFS().ByPID(status.PID)
		whose = "the VIP process (PID " + strconv.Itoa(status.PID) + ")"
	} else if r.Host.UID != 0 {
		r.warn("run headgate doctor as root", "no VIP process answers, and what its unit may do is not known to this user")
		return
	}
	status, err := checked.Status()
	if err != nil {
		r.warn("run headgate doctor as root", "the capabilities of %s cannot be read", whose)
		return
	}
	r.judgeCapabilities(whose, status.CapEff)
}

// reportCapabilities compares a bit mask of effective capabilities with the needs of the VIP process.
func (r *run) judgeCapabilities(whose string, set uint64) {
	var has []string
	for _, c := range vipCapabilities() {
		switch {
		case set&(1<<c.bit) != 0:
			has = append(has, c.name)
		case c.must:
			r.fail("write AmbientCapabilities="+c.name+" into headgate-vip.service (systemctl edit headgate-vip), and restart it", "%s lacks %s: %s", whose, c.name, c.why)
		case r.Config.VIP.Realtime:
			r.warn("write AmbientCapabilities="+c.name+" into headgate-vip.service, or vip.realtime: false", "%s lacks %s: %s", whose, c.name, c.why)
		}
	}
	if len(has) > 0 {
		r.ok("%s has %s", whose, strings.Join(has, ", "))
	}
}
