package config

import (
	"net/netip"

	"headgate/gateway/model"
)

// Reach is the "reach" section of headgate.yaml. An edge host is outside the Kubernetes cluster, so it needs a network path to the pods: an
// IP route, a VXLAN tunnel or a NodePort. "Route" in this file always means an IP route.
type Reach struct {
	// Where requests are sent. auto: to pods where they answer, otherwise to the NodePort. pod: always to pods. nodeport: to the
	// NodePort of nodes. service: to the ClusterIP, for hosts that are nodes or run kube-proxy. A Service can override it
	// (headgate.io/reach).
	Mode model.ReachMode `mapstructure:"mode" default:"auto" enum:"auto, pod, nodeport, service" show:"plain"`

	// Let the VIP process add routes to the pods of nodes that this host has no route to. Routes that others made are never changed.
	Routes bool `mapstructure:"routes" default:"true" change:"restart"`

	// Create a companion Service of type NodePort for each Service that cannot be reached in any other way. This needs the right to create
	// Services, and whoever can reach the nodes can then reach those Services without passing headgate's access control.
	Companions bool `mapstructure:"companions"`

	// Join flannel's VXLAN to reach nodes that are behind a router. Needs reach.routes.
	VXLAN bool `mapstructure:"vxlan" default:"true"`

	// UDP port of flannel's VXLAN (Backend.Port in its net-conf.json).
	VXLANPort int `mapstructure:"vxlanPort" default:"8472" range:"1–65535"`

	// Pod networks of the cluster. headgate adds no route outside them. If empty, it accepts any network that the cluster assigns to a
	// node, unless this host already uses that network for something else.
	PodCIDRs []netip.Prefix `mapstructure:"podCIDRs" values:"list of networks" example:"[10.244.0.0/16]" show:"plain"`

	// Notice within 5 s that a node on the same link has died. This costs up to one ARP request or neighbor solicitation per second for
	// each node with served pods: turn it off if the switch limits their rate.
	WatchNodes bool `mapstructure:"watchNodes" default:"true"`

	// Time between two TCP probes of a node's pods. While a result is in doubt, probes follow each other faster.
	ProbeInterval Duration `mapstructure:"probeInterval" default:"10s" range:"100ms–10m" change:"restart"`

	// Timeout for one attempt to connect to a pod or NodePort, after which the proxy tries again. After 8 such timeouts,
	// upstreams.connectTimeout applies. It is four times as long for nodes whose round trip takes more than 10 ms.
	ConnectTimeout Duration `mapstructure:"connectTimeout" default:"500ms" range:"10ms–1m"`

	// How long a route stays after the last endpoint behind it has left its Service, so that running requests can end.
	Drain Duration `mapstructure:"drain" default:"60s" range:"100ms–24h"`
}
