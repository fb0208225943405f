package nginxproc

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

// busyFor returns Lua code for init_by_lua that spins for the given time. The master then looks as it does on a host with overloaded CPUs.
// The code must spin only during a reload, and not at the first start or during `nginx -t`. It recognizes a reload by the shared dict
// "meta", which has a second key only once a worker has run. get_keys(0) lists all keys.
func busyFor(d time.Duration) string {
	return fmt.Sprintf(`if ngx.shared.meta:get_keys(0)[2] then
		ngx.update_time()
		local finish = ngx.now() + %f
		repeat ngx.update_time() until ngx.now() > finish
	end`, d.Seconds())
}

// runningProxy starts a real nginx with a configuration named "first". reloadTimeout applies to later reloads.
//
// The arguments of conf are the configuration's name (its generation), Lua code for init_by_lua, and additional nginx directives.
// nginx responds to requests with that name, so a test can see which configuration is active.
func (n *nginxTestEnv) runningProxy(reloadTimeout time.Duration) *Proxy {
	proxy := New(n.proxyConfig())
	n.apply(proxy, n.conf("first", "", ""))
	proxy.cfg.ReloadTimeout = reloadTimeout
	n.runInBackground(proxy)
	return proxy
}

// The reload takes 4 s, which exceeds the timeout. It must still succeed, because the timeout is extended while the master is busy.
func TestSlowReloadIsNotRolledBack(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := env.runningProxy(3 * time.Second)
	env.apply(proxy, env.conf("slow", busyFor(4*time.Second), ""))
	env.eventually("the slow generation", env.serves("slow"))
}

func TestBusyMasterIsNotAwaitedForever(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := env.runningProxy(100 * time.Millisecond)
	if err := proxy.Apply(t.Context(), env.conf("endless", busyFor(time.Hour), "")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
}
