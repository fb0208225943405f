package howto

import (
	"strings"

	"headgate/test/kit/product"
)

// followDMZ runs the steps of docs/operations/dmz.md on the two hosts of the quick start.
func (h *host) followDMZ() {
	prints := func(want, commands string) {
		h.t.Helper()
		product.Mentions(h.t, want, func() string {
			output, _ := h.run(commands)
			return output
		})
	}
	const servedKey = "openssl s_client -connect 192.0.2.11:443 -servername shop.example.com </dev/null | openssl x509 -noout -pubkey"
	h.mustRun("cp kubeconfigs/edge2.kubeconfig lost.kubeconfig; cp /etc/headgate/gossip.key lost.key; " + servedKey + " >lost.pub")

	for _, step := range readPage(h.t, "../operations/dmz.md").Steps {
		if step.Section == "revoke-its-token" { // the section before it tells the reader to disconnect the host
			h.mustRun("ip -n outside link set eth1 down")
			prints(gatewayAddress+"/", "ip address show eth0")
		}
		h.do(step)
	}

	prints("Unauthorized", "kubectl --kubeconfig lost.kubeconfig get --raw /api")
	h.mustRun("kubectl --kubeconfig kubeconfigs/edge1.kubeconfig get services -A")
	if output, _ := h.run("kubectl --kubeconfig kubeconfigs/edge2.kubeconfig get secrets -A"); !strings.Contains(output, "Forbidden") {
		h.t.Errorf("the token of the new host must be valid, and unable to list all Secrets:\n%s", output)
	}
	prints("differ", "cmp lost.key /etc/headgate/gossip.key")
	prints("differ", servedKey+" | cmp - lost.pub")
	prints("issuer: CN=Pebble", "curl -sv --max-time 5 https://shop.example.com/")
	prints("Hostname: web-0", "curl -s --max-time 5 https://shop.example.com/")
}
