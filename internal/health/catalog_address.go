package health

// These codes identify conditions (faults that `headgate status` reports) about virtual IPs (VIPs) and the forwarding of their traffic.
const (
	VIPWithoutOwner      Code = "VIPWithoutOwner"
	VIPNotRouted         Code = "VIPNotRouted"
	VIPConflict          Code = "VIPConflict"
	VIPNotEligible       Code = "VIPNotEligible"
	VIPReleased          Code = "VIPReleased"
	VIPPending           Code = "VIPPending"
	VIPHookFailing       Code = "VIPHookFailing"
	VIPProxyNotReady     Code = "VIPProxyNotReady"
	VIPProcessStopping   Code = "VIPProcessStopping"
	VIPRestartNeeded     Code = "VIPRestartNeeded"
	VIPConfigNotInUse    Code = "VIPConfigNotInUse"
	VIPSetupIncomplete   Code = "VIPSetupIncomplete"
	BGPSessionFailing    Code = "BGPSessionFailing"
	ForwardingFailed     Code = "ForwardingFailed"
	ForwardingBlocked    Code = "ForwardingBlocked"
	ForwardingFirewalled Code = "ForwardingFirewalled"
	ForwardingIncomplete Code = "ForwardingIncomplete"
	SourcePortsExhausted Code = "SourcePortsExhausted"
	ControlPlaneNodeDown Code = "ControlPlaneNodeDown"
	HostGivesWay         Code = "HostGivesWay"
	HostDrained          Code = "HostDrained"
)

func addressKinds() []Kind {
	return []Kind{
		{
			Code: VIPWithoutOwner, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "No host serves a VIP.",
			Remedy:  "headgate vip status",
		},
		{
			Code: VIPNotRouted, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "This host should announce a VIP, but no BGP session carries it.",
			Remedy:  "headgate bgp status",
		},
		{
			Code: VIPConflict, Severity: Warning, Topic: TopicVIP,
			Meaning: "A machine outside the group, such as a forgotten keepalived, has claimed a VIP of this host in the last 15 minutes.",
			Remedy:  "ip address  # on the machine with that hardware address; remove the VIP there",
		},
		{
			Code: VIPNotEligible, Severity: Warning, Degrades: true, Topic: TopicVIP,
			Meaning: "This host could not take over a VIP, for example because its link is down.",
			Remedy:  "headgate vip status",
		},
		{
			Code: VIPReleased, Severity: Warning, Topic: TopicVIP,
			Meaning: "The administrator has released a VIP on this host, and another host serves it.",
			Remedy:  "headgate vip status",
		},
		{
			Code: VIPPending, Severity: Warning, Degrades: true, Topic: TopicVIP,
			Meaning: "A VIP is about to be served: the VIP process is starting, or `vip.hook` is still running.",
			Remedy:  "headgate vip status",
		},
		{
			Code: VIPHookFailing, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "`vip.hook` fails on this host, so the provider may not route the VIP here.",
			Remedy:  "journalctl -u headgate-vip -n 50",
		},
		{
			Code: VIPProxyNotReady, Severity: Warning, Degrades: true, Topic: TopicVIP,
			Meaning: "This host takes no VIPs, because its proxy cannot serve.",
			Remedy:  "systemctl status headgate-proxy",
		},
		{
			Code: VIPProcessStopping, Severity: Warning, Degrades: true, Topic: TopicVIP,
			Meaning: "The VIP process is handing over its addresses before it stops.",
			Remedy:  "systemctl status headgate-vip",
		},
		{
			Code: VIPRestartNeeded, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "The VIP process was started before VIPs, pools or members were configured.",
			Remedy:  "systemctl restart headgate-vip",
		},
		{
			Code: VIPConfigNotInUse, Severity: Warning, Degrades: true, Topic: TopicVIP,
			Meaning: "The VIP process does not use a part of the configuration.",
			Remedy:  "headgate check",
		},
		{
			Code: VIPSetupIncomplete, Severity: Warning, Topic: TopicVIP,
			Meaning: "The VIP process works, but has a problem with a setting, its metrics port or its tunnel.",
			Remedy:  "journalctl -u headgate-vip -n 50",
		},
		{
			Code: BGPSessionFailing, Severity: Warning, Topic: TopicVIP,
			Meaning: "A BGP session is down, or does not carry all routes.",
			Remedy:  "headgate bgp status",
		},
		{
			Code: ForwardingFailed, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "The TCP and UDP services are not set up in the kernel, or their address cannot be served.",
			Remedy:  "headgate services",
		},
		{
			Code: ForwardingBlocked, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "A network setting of this host keeps TCP and UDP services from working.",
			Remedy:  RunDoctor,
		},
		{
			Code: ForwardingFirewalled, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "A firewall of this host drops the packets of TCP and UDP services.",
			Remedy:  RunDoctor,
		},
		{
			Code: SourcePortsExhausted, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "New connections to a TCP or UDP service fail, because all source ports towards one of its pods are taken.",
			Remedy:  "headgate services",
		},
		{
			Code: ForwardingIncomplete, Severity: Warning, Topic: TopicVIP,
			Meaning: "A single TCP or UDP service has a problem, or connections would not survive a failover.",
			Remedy:  "headgate services",
		},
		{
			Code: ControlPlaneNodeDown, Severity: Warning, Topic: TopicVIP,
			Meaning: "A node behind the control plane's VIP fails its health check. That is normal until the node is installed.",
			Remedy:  "headgate vip status",
		},
		{
			Code: HostGivesWay, Severity: Warning, Topic: TopicVIP,
			Meaning: "This host has a fault that lowers its health grade, so healthier hosts get its addresses.",
			Remedy:  RunDoctor,
		},
		{
			Code: HostDrained, Severity: Warning, Topic: TopicVIP,
			Meaning: "The administrator has drained this host.",
			Remedy:  "headgate undrain",
		},
	}
}
