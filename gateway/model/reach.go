package model

// ReachMode says which addresses the requests for a Service are sent to.
type ReachMode string

// The modes. The zero value means ReachAuto.
const (
	ReachAuto     ReachMode = "auto"     // pod IPs if they are reachable, otherwise the NodePort
	ReachPod      ReachMode = "pod"      // always pod IPs
	ReachNodePort ReachMode = "nodeport" // always the Service's NodePort on the nodes
	ReachService  ReachMode = "service"  // the ClusterIP
)

// ReachModes lists the modes, the default first.
func ReachModes() []ReachMode { return []ReachMode{ReachAuto, ReachPod, ReachNodePort, ReachService} }
