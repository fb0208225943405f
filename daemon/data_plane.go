package daemon

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/sync/assemble"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/nginx/statelog"
	"headgate/sync/source/lastgood"
	"headgate/sync/stream/forwarding"
	"headgate/sync/stream/relayproc"
)

type dataPlane struct {
	env *environment

	proxy    *nginxproc.Proxy
	control  *luapush.Client
	stateLog *statelog.Log
	// storedState returns the content of the state log from the daemon's start. It is read on first use, because that is slow with
	// thousands of hosts.
	storedState func() lastgood.State
	kept        keptCertificates

	// relay controls the stream process, a user-space TCP proxy. It is nil in a temporary gateway.
	relay  *relayproc.Supervisor
	kernel *forwarding.Client
	// storedServices reads the stored TCP and UDP services only once. The VIP process overwrites their file with each correction, so a second
	// read would lack the endpoints that were removed before.
	storedServices func() (*forward.Desired, error)
	// initialBGPReload makes the VIP process reread its BGP settings once, before the first services are sent.
	initialBGPReload sync.Once

	// listeners are the listeners of the newest build. Only the reconcile loop uses this field.
	listeners []model.Listener
	// listenersChangedAt is when the listeners last changed, and listenersChanged (capacity 1) signals each change. Right after a change,
	// the new ports may still be closed, so this host should take no VIP from an equally healthy host.
	listenersChangedAt atomic.Pointer[time.Time]
	listenersChanged   chan struct{}
}

func openDataPlane(env *environment, nginxBinary string) *dataPlane {
	dp := &dataPlane{
		env:              env,
		control:          luapush.New(luapush.Config{Socket: env.paths.ControlSocket}),
		kernel:           forwarding.NewClient(vipclient.PathsOf(env.config).Socket, env.log.With("component", "forwarding")),
		listenersChanged: make(chan struct{}, 1),
	}
	dp.storedServices = sync.OnceValues(func() (*forward.Desired, error) {
		return forwarding.ReadStored(vipclient.PathsOf(env.config).Services)
	})
	dp.openStateLog()
	layout := assemble.Layout(env.config, env.paths, env.machine)
	dp.proxy = nginxproc.New(dp.processConfig(nginxBinary, layout.Sockets()))
	if !env.isTemporary {
		dp.relay = dp.newRelay()
	}
	return dp
}

func (dp *dataPlane) close() error {
	dp.control.Close()
	return dp.stateLog.Close()
}

func (dp *dataPlane) openStateLog() {
	// Read the time of the last write before the log is opened. Opening it may truncate a damaged end, which would change that time.
	written := lastgood.LastWritten(dp.env.paths.StateLog)
	// This function runs later, when dp.stateLog has been opened.
	dp.storedState = sync.OnceValue(func() lastgood.State {
		state, err := lastgood.ReadState(dp.stateLog, written)
		if err != nil {
			dp.env.log.Warn("the last good state is not counted completely", "err", err)
		}
		return state
	})
	var recovery statelog.Recovery
	dp.stateLog, recovery = statelog.Open(statelog.Config{Path: dp.env.paths.StateLog, Log: dp.env.log.With("component", "statelog")})
	dp.env.log.Debug("state log opened", "revision", recovery.Revision, "cutBytes", recovery.CutBytes)
}

func (dp *dataPlane) processConfig(binary string, sockets []string) nginxproc.Config {
	c := nginxproc.Config{
		Binary: binary, Prefix: dp.env.config.RuntimeDir, Conf: dp.env.paths.Conf, FilesDir: dp.env.paths.TLS, Sockets: sockets,
		Output: dp.env.paths.Output, RunAs: dp.env.nginxUser, Observer: dp.control, Log: dp.env.log.With("component", "nginxproc"),
		// nginx writes its error messages to the file ErrorQueue, so that file must exist and be writable before `nginx -t` runs.
		BeforeTest: func() error { return assemble.ShareErrorQueue(dp.env.paths.ErrorQueue) },
	}
	if dp.env.paths.ErrorLog != "stderr" {
		c.ErrorLog = dp.env.paths.ErrorLog
	}
	if dp.env.config.Proxy.Mode == config.Managed {
		c.Mode = nginxproc.Managed
	} else {
		c.PIDFile = dp.env.paths.PID
		c.ProxyDir = dp.env.paths.ProxyDir
		c.Unit = assemble.ProxyUnit
		c.LogDir = assemble.LogDir
		c.ReloadUnit = nginxproc.UnitReloader(assemble.ProxyUnit)
	}
	if dp.env.config.Proxy.StopWithDaemon {
		c.Stop = nginxproc.StopWithDaemon
	}
	return c
}

func (dp *dataPlane) loggedObjectKeys() []string {
	hashByKey, _ := dp.stateLog.PointersAndSizes()
	return slices.Collect(maps.Keys(hashByKey))
}
