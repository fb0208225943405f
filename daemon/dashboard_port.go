package daemon

import (
	"net/netip"
	"os"
	"os/user"
	"sync"
	"time"

	"headgate/api/dashboard"
	"headgate/config"
	"headgate/internal/health"
	"headgate/internal/process"
	"headgate/sync/nginx/nginxproc"
)

// The search for a port's holder may read every file descriptor of the host, and the status is read every second.
const holderSearchInterval = 30 * time.Second

// dashboardPort reports a foreign program on dashboard.listen, which gets the tokens and sessions that are meant for the daemon.
type dashboardPort struct {
	listener *dashboard.Listener

	mu         sync.Mutex // guards the fields below
	found      health.List
	searchedAt time.Time
}

func (p *dashboardPort) conditions(c config.Config) health.List {
	if !p.listener.IsPortTaken() {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.searchedAt) >= holderSearchInterval {
		p.searchedAt = time.Now()
		p.found = describePortHolder(c)
	}
	return p.found
}

func describePortHolder(c config.Config) (list health.List) {
	address, _ := netip.ParseAddrPort(c.Dashboard.Listen) // The listener has tried to bind it.
	holder, _ := nginxproc.HolderOf(address)              // An unknown holder is shown as "another process".
	if c.Proxy.Mode == config.Managed && isSiblingDaemon(holder) {
		return nil
	}
	list.Add(health.DashboardPortTaken, "the dashboard is not served, because %s listens on %s and gets any token that is sent there: "+
		"stop it or change dashboard.listen, and revoke the tokens and sessions that it may have got", holder, address)
	return list
}

// Daemons in managed mode often share a host. Any program can choose its name, so the user must match too.
func isSiblingDaemon(holder nginxproc.Holder) bool {
	self, err := user.Current()
	return err == nil && holder.User == self.Username && holder.PID != os.Getpid() && holder.Name == process.ByPID(os.Getpid()).Name()
}
