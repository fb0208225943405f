package howto

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"headgate/internal/shell"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

const fromHAProxy = "from-haproxy-and-keepalived"

// startHAProxyPair makes one real API server answer at the addresses of three control-plane nodes. A node dies by losing its address, so
// that it is silent, as after a power cut.
func (h *host) startHAProxyPair() {
	h.cluster = apiserver.Start(h.t)
	h.writeFile(".kube/config", product.Read(h.t, h.cluster.KubeconfigPath))
	h.mustRun(`source "$TESTDATA/quick-start.sh"`)
	h.keepControlPlaneNodes(21, 22, 23)
	for _, address := range []string{"192.0.2.21:6443", "192.0.2.22:6443", "192.0.2.23:6443"} {
		var listener net.Listener
		product.Must(h.t, h.outside.Do(func() (err error) {
			listener, err = net.Listen("tcp", address)
			return err
		}))
		h.cluster.Relay(h.t, listener)
	}
	h.cluster.Apply(h.t, `
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: kubernetes}
addressType: IPv4
ports: [{name: https, port: 6443}]
endpoints: [{addresses: [192.0.2.21]}, {addresses: [192.0.2.22]}, {addresses: [192.0.2.23]}]
`)
	h.followUp = h.testMigratedPair
}

func (h *host) testMigratedPair() {
	defer func() {
		if h.t.Failed() {
			output, _ := h.run(`for host in edge1 edge2; do ssh $host 'headgate status; headgate vip status; tail -n 15 *.log'; done`)
			h.t.Logf("the state of the hosts:\n%s", output)
		}
	}()
	h.repeatOnSecondHost("start-headgate", "forward-the-port-of-the-api-servers")
	h.mustRun("ssh edge2 headgate status --wait; ssh edge1 headgate status --wait")
	h.awaitAPIServers("both hosts have moved")

	h.keepControlPlaneNodes(22, 23)
	h.awaitAPIServers("an API server has died")

	// The hosts last saw the first node dead, and it is the only one that returns.
	h.cutPower("edge1", "edge2")
	h.keepControlPlaneNodes()
	h.boot("edge1", "edge2")
	h.awaitSite("a cold start without the cluster")
	h.keepControlPlaneNodes(21)
	h.awaitAPIServers("the first API server has returned")
	h.mustRun("ssh edge2 headgate status --wait; ssh edge1 headgate status --wait")

	h.mustRun("ssh edge1 headgate vip move 192.0.2.100 edge2")
	h.cutPower("edge2")
	h.awaitAPIServers("the VIP's owner has died")
	h.awaitSite("the VIP's owner has died")

	// Without stored state, the host must not depend on its own VIP to read the cluster.
	h.cutPower("edge1")
	h.mustRun("rm -r /var/lib/headgate/*")
	h.boot("edge1")
	h.awaitSite("a cold start without stored state")
	h.mustRun("headgate apply -f api-servers.yaml")
	h.awaitAPIServers("the Service was applied again")
}

func (h *host) repeatOnSecondHost(sections ...string) {
	root := "/proc/" + strings.TrimSpace(product.Read(h.t, h.scratch+"/edge2.pid")) + "/root"
	for _, section := range sections {
		for _, step := range readGuide(h.t, fromHAProxy).Steps {
			if step.Section != section {
				continue
			}
			switch {
			case filepath.IsAbs(step.File):
				step.File = root + step.File
			case step.File != "":
				step.File = filepath.Join(h.scratch, "edge2", step.File)
			default:
				step.Text = "ssh edge2 " + shell.Quote("set -e\n"+step.Text)
			}
			h.runStep(step)
		}
	}
}

// keepControlPlaneNodes takes the last octets of the nodes that are alive from now on.
func (h *host) keepControlPlaneNodes(alive ...int) {
	h.mustRun(fmt.Sprintf(`for node in 21 22 23; do
		ip -n outside address replace 192.0.2.$node/24 dev lan
		[[ "%v" == *$node* ]] || ip -n outside address del 192.0.2.$node/24 dev lan
	done`, alive))
}

// cutPower leaves a host only its disk. The link goes down first, so that no process can say goodbye.
func (h *host) cutPower(hosts ...string) {
	for _, name := range hosts {
		h.mustRun("ssh " + name + " ip link set eth0 down")
	}
	for _, name := range hosts {
		h.mustRun("ssh " + name + " " + shell.Quote(`set -e
			pids=$(cat /run/{headgate,headgate-vip,headgate/nginx}.pid)
			for pid in $pids; do pids+=" $(cat /proc/$pid/task/*/children 2>/dev/null || true)"; done # a thread may have ended
			kill -KILL $pids
			for pid in $pids; do while [ -e /proc/$pid ]; do sleep 0.05; done; done
			rm -r /run/headgate*
			ip address flush to 192.0.2.100
			nft flush ruleset`))
	}
}

// boot does not wait for the daemon, which cannot become ready without the cluster.
func (h *host) boot(hosts ...string) {
	for _, name := range hosts {
		h.mustRun("ssh " + name + " " + shell.Quote(`set -e
			ip link set eth0 up
			systemctl enable --now headgate-vip
			systemctl enable --now headgate >/dev/null 2>&1 &`))
	}
}

// awaitAPIServers waits for a series of requests that is long enough to meet every server. kubectl then uses the kubeconfig from before
// the migration.
func (h *host) awaitAPIServers(event string) {
	h.awaitFromOutside("the API servers answer after "+event,
		`for _ in $(seq 12); do curl -fsSk --max-time 0.9 https://192.0.2.100:8443/readyz; done; kubectl -n shop get ingress web`)
}

func (h *host) awaitSite(event string) {
	h.awaitFromOutside("the site answers after "+event, `curl -fsS --max-time 1 -H 'Host: shop.example.com' http://192.0.2.100/`)
}

func (h *host) awaitFromOutside(what, commands string) {
	start := time.Now()
	product.Within(h.t, *outputTimeout, func() error {
		if output, err := h.run("ip netns exec outside bash -ec " + shell.Quote(commands)); err != nil {
			return fmt.Errorf("want that %s: %w\n%s", what, err, output)
		}
		return nil
	})
	h.t.Logf("%s: within %s", what, time.Since(start).Round(100*time.Millisecond))
}
