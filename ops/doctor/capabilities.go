package doctor

import (
	"context"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"headgate/api/vipclient"
)

type capability struct {
	name string
	bit  uint
	why  string
	// required is false if a missing capability only deserves a warning.
	required bool
}

func vipCapabilities() []capability {
	return []capability{
		{name: "CAP_NET_ADMIN", bit: unix.CAP_NET_ADMIN, why: "it is needed to add the VIPs to an interface", required: true},
		{name: "CAP_NET_RAW", bit: unix.CAP_NET_RAW, why: "it is needed to send ARP and NDP packets", required: true},
		{name: "CAP_SYS_NICE", bit: unix.CAP_SYS_NICE, why: "without real-time scheduling, a busy host may be declared dead"},
	}
}

// checkCapabilities checks the capabilities of the running VIP process. If none is running, it checks the caller's capabilities, because
// the caller is probably about to start it.
func (r *checker) checkCapabilities(ctx context.Context) {
	if !r.Config.UsesVIPs() {
		r.ok("no VIP is configured: the VIP process needs only CAP_NET_ADMIN, for routes to pods")
		return
	}
	checked := r.procFS().Self()
	processDescription := "this user"
	if status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config)); err == nil {
		checked = r.procFS().ByPID(status.PID)
		processDescription = "the VIP process (PID " + strconv.Itoa(status.PID) + ")"
	} else if r.Host.UID != 0 {
		r.warn("no VIP process answers, and this user cannot check the capabilities of its unit").fix("run headgate doctor as root")
		return
	}
	status, err := checked.Status()
	if err != nil {
		r.warn("the capabilities of %s cannot be read", processDescription).fix("run headgate doctor as root")
		return
	}
	r.reportCapabilities(processDescription, status.CapEff)
}

func (r *checker) reportCapabilities(holderName string, effective uint64) {
	var granted []string
	for _, c := range vipCapabilities() {
		switch {
		case effective&(1<<c.bit) != 0:
			granted = append(granted, c.name)
		case c.required:
			r.fail("%s lacks %s: %s", holderName, c.name, c.why).
				fix("write AmbientCapabilities=" + c.name + " into headgate-vip.service (systemctl edit headgate-vip), and restart it")
		case r.Config.VIP.Realtime: // The only optional capability is CAP_SYS_NICE, which matters only with this setting.
			r.warn("%s lacks %s: %s", holderName, c.name, c.why).
				fix("write AmbientCapabilities=" + c.name + " into headgate-vip.service, or vip.realtime: false")
		}
	}
	if len(granted) > 0 {
		r.ok("%s has %s", holderName, strings.Join(granted, ", "))
	}
}
