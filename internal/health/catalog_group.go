package health

// These codes identify conditions (faults that `headgate status` reports) about the group: the edge hosts that gossip with each other.
const (
	MemberDown         Code = "MemberDown"
	MemberDegraded     Code = "MemberDegraded"
	MemberIncompatible Code = "MemberIncompatible"
	MemberLinkFailing  Code = "MemberLinkFailing"
	MembersIgnored     Code = "MembersIgnored"
	UnknownHostName    Code = "UnknownHostName"
	NoStandby          Code = "NoStandby"
	HostNameClash      Code = "HostNameClash"
	HostAddressChanged Code = "HostAddressChanged"
	GroupTooLarge      Code = "GroupTooLarge"
	HostsDiffer        Code = "HostsDiffer"
	CountsNotShared    Code = "CountsNotShared"
	WrongCluster       Code = "WrongCluster"
	SharesOutdated     Code = "SharesOutdated"
	RoutesMissing      Code = "RoutesMissing"
	BehindPartner      Code = "BehindPartner"
)

func groupKinds() []Kind {
	return []Kind{
		{
			Code: MemberDown, Severity: Warning, Topic: TopicVIP,
			Meaning: "Another host sends no heartbeats. It is off or unplugged, or its VIP process has stopped.",
			Remedy:  "systemctl restart headgate-vip  # on that host",
		},
		{
			Code: MemberDegraded, Severity: Warning, Topic: TopicVIP,
			Meaning: "Another host reports a fault of its proxy or of `vip.hook`, or a lowered grade.",
			Remedy:  "headgate status  # on that host",
		},
		{
			Code: MemberIncompatible, Severity: Warning, Topic: TopicVIP,
			Meaning: "This host cannot decode the heartbeats of another host.",
			Remedy:  "headgate version  # on both hosts",
		},
		{
			Code: MemberLinkFailing, Severity: Warning, Topic: TopicVIP,
			Meaning: "One of the connections to another host fails, for example because of a firewall or a wrong key.",
			Remedy:  RunDoctor,
		},
		{
			Code: MembersIgnored, Severity: Warning, Topic: TopicHost,
			Meaning: "A host without VIPs has `gossip.members`, but no usable key, and so runs alone.",
			Remedy:  RunDoctor,
		},
		{
			Code: UnknownHostName, Severity: Warning, Topic: TopicHost,
			Meaning: "`publish.hosts` has a name that no member has ever had, so its address is never withdrawn.",
			Remedy:  "headgate gossip status",
		},
		{
			Code: NoStandby, Severity: Warning, Topic: TopicVIP,
			Meaning: "No other host of the group could take over.",
			Remedy:  "headgate vip status",
		},
		{
			Code: HostNameClash, Severity: Warning, Topic: TopicVIP,
			Meaning: "Two hosts of the group have the same name.",
			Remedy:  "headgate gossip status",
		},
		{
			Code: HostAddressChanged, Severity: Warning, Topic: TopicVIP,
			Meaning: "This host no longer has the IP address with which it joined its group.",
			Remedy:  "ip -brief address  # restore the address, or correct gossip.members and restart headgate-vip",
		},
		{
			Code: GroupTooLarge, Severity: Warning, Topic: TopicVIP,
			Meaning: "The group has more hosts than are supported.",
			Remedy:  "headgate vip status",
		},
		{
			Code: HostsDiffer, Severity: Warning, Topic: TopicHost,
			Meaning: "Another host has a different version, configuration or state.",
			Remedy:  "journalctl -u headgate -n 50  # on both hosts",
		},
		{
			Code: WrongCluster, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "behind",
			Meaning: "This host reads a different cluster from the one that its group has confirmed.",
			Remedy:  "headgate reload  # after correcting the kubeconfig",
		},
		{
			Code: SharesOutdated, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "behind",
			Meaning: "This host does not divide the traffic between the clusters as the rest of its group does.",
			Remedy:  "headgate clusters  # on both hosts",
		},
		{
			Code: RoutesMissing, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "behind",
			Meaning: "This host lacks most of the routes that another host serves, and has never had them.",
			Remedy:  "headgate routes  # on both hosts",
		},
		{
			Code: BehindPartner, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "behind",
			Meaning: "Another host serves changes that this host has not applied, for example because its watches have stalled.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: CountsNotShared, Severity: Warning, Topic: TopicHost,
			Meaning: "Rate limits and sessions are not shared with another host.",
			Remedy:  "journalctl -u headgate -n 50  # on that host",
		},
	}
}
