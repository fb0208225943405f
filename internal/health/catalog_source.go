package health

// These codes identify the health conditions of an edge host that concern its source of Kubernetes objects (a cluster or manifest files)
// and the sync loop that applies them to the proxy.
const (
	SourceNotSynced        Code = "SourceNotSynced"
	SourceFailing          Code = "SourceFailing"
	SourceUnreadable       Code = "SourceUnreadable"
	KubeconfigNotInUse     Code = "KubeconfigNotInUse"
	KubeconfigServerDown   Code = "KubeconfigServerDown"
	CredentialExpiring     Code = "CredentialExpiring"
	PermissionMissing      Code = "PermissionMissing"
	HomeClusterUnavailable Code = "HomeClusterUnavailable"
	ClusterProblem         Code = "ClusterProblem"
	DeletionHeld           Code = "DeletionHeld"
	EndpointsQuarantined   Code = "EndpointsQuarantined"
	ClusterCARotated       Code = "ClusterCARotated"
	StateTooOld            Code = "StateTooOld"
	ServingLastKnownGood   Code = "ServingLastKnownGood"
	SyncFailed             Code = "SyncFailed"
	StateIncomplete        Code = "StateIncomplete"
	ChangePending          Code = "ChangePending"
	BuildSlow              Code = "BuildSlow"
	AddressNotPublished    Code = "AddressNotPublished"
)

func sourceKinds() []Kind {
	return []Kind{
		{
			Code: SourceNotSynced, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "source",
			Meaning: "The daemon has not read the cluster or the manifests completely since it started.",
			Remedy:  RunDoctor,
		},
		{
			Code: SourceFailing, Severity: Warning, Topic: TopicHost, GradeFact: "source",
			Meaning: "Requests to the cluster have just begun to fail.",
			Remedy:  RunDoctor,
		},
		{
			Code: SourceUnreadable, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "source",
			Meaning: "The cluster or the manifests cannot be read. The host keeps serving what it has.",
			Remedy:  RunDoctor,
		},
		{
			Code: KubeconfigNotInUse, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The kubeconfig on disk does not work, so the daemon still uses the previous one.",
			Remedy:  RunDoctor,
		},
		{
			Code: KubeconfigServerDown, Severity: Warning, Topic: TopicHost,
			Meaning: "The API server or VIP in the kubeconfig cannot be used, so the host reads another API server of the cluster.",
			Remedy:  RunDoctor,
		},
		{
			Code: CredentialExpiring, Severity: Warning, Topic: TopicHost,
			Meaning: "The token or certificate in the kubeconfig expires within 30 days, or has expired.",
			Remedy:  "headgate doctor  # prints the command that renews the kubeconfig",
		},
		{
			Code: PermissionMissing, Severity: Warning, Topic: TopicHost,
			Meaning: "The roles lack a permission that the host uses, for example because a role binding was deleted. Open watches soon fail.",
			Remedy:  "headgate bootstrap  # on your workstation, with your usual flags",
		},
		{
			Code: HomeClusterUnavailable, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The primary cluster has not been read since the start. Its stored copy is served, if there is one.",
			Remedy:  "headgate clusters",
		},
		{
			Code: ClusterProblem, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "source",
			Meaning: "One of several clusters gets traffic and has a problem.",
			Remedy:  "headgate clusters",
		},
		{
			Code: DeletionHeld, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The source suddenly lists far fewer objects, and the loss guard still serves the old ones.",
			Remedy:  "headgate accept",
		},
		{
			Code: EndpointsQuarantined, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The cluster may have been rebuilt. Endpoints whose addresses may belong to other pods by now get no traffic.",
			Remedy:  RunDoctor,
		},
		{
			Code: ClusterCARotated, Severity: Warning, Topic: TopicHost,
			Meaning: "The cluster has published a new CA. The host trusts it, but the rotation may invalidate the host's credentials.",
			Remedy:  "headgate doctor  # prints the command that renews the kubeconfig",
		},
		{
			Code: StateTooOld, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The served state is older than `lossGuard.maxAge`.",
			Remedy:  RunDoctor,
		},
		{
			Code: ServingLastKnownGood, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The proxy serves the state that was stored before the daemon started.",
			Remedy:  RunDoctor,
		},
		{
			Code: SyncFailed, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "behind",
			Meaning: "The last sync run has failed, and the daemon retries it.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: StateIncomplete, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The proxy has not acknowledged a complete state yet.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: ChangePending, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "`status --wait` has timed out before the newest state was in force.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: AddressNotPublished, Severity: Warning, Topic: TopicHost,
			Meaning: "Ingresses get no address in their status although the hosts have a VIP, or Gateways get an address that is not on " +
				"the default route's interface. Set `publish.addresses`, and then reload.",
			Remedy: "headgate reload",
		},
		{
			Code: BuildSlow, Severity: Warning, Topic: TopicHost,
			Meaning: "Computing the routes takes more than 10 seconds, which delays every change.",
			Remedy:  "headgate support-bundle",
		},
	}
}
