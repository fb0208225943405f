package health

// These codes identify conditions (faults that `headgate status` reports) about the processes, files and resources of the host.
const (
	DaemonUnresponsive       Code = "DaemonUnresponsive"
	DaemonOutdated           Code = "DaemonOutdated"
	ProcessOutdated          Code = "ProcessOutdated"
	VIPProcessUnreachable    Code = "VIPProcessUnreachable"
	StreamProcessUnreachable Code = "StreamProcessUnreachable"
	StreamsOutdated          Code = "StreamsOutdated"
	ForwardingOutdated       Code = "ForwardingOutdated"
	MostNodesLost            Code = "MostNodesLost"
	ResourceExhausted        Code = "ResourceExhausted"
	DiskFull                 Code = "DiskFull"
	StateLogFailing          Code = "StateLogFailing"
	ComponentFailed          Code = "ComponentFailed"
	ACMEFailing              Code = "ACMEFailing"
	TracingFailing           Code = "TracingFailing"
	DashboardPortTaken       Code = "DashboardPortTaken"
	ConfigRefused            Code = "ConfigRefused"
	RestartPending           Code = "RestartPending"
	DirectivesRefused        Code = "DirectivesRefused"
	DirectivesMissing        Code = "DirectivesMissing"
	FilesMissing             Code = "FilesMissing"
)

func hostKinds() []Kind {
	return []Kind{
		{
			Code: DaemonUnresponsive, Severity: Critical, Degrades: true, Topic: TopicHost,
			Meaning: "The daemon runs, but does not respond. Only `doctor` and `check` can report this.",
			Remedy:  "systemctl restart headgate",
		},
		{
			Code: DaemonOutdated, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The running daemon and the `headgate` command have different versions.",
			Remedy:  "systemctl restart headgate headgate-vip",
		},
		{
			Code: ProcessOutdated, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The VIP process or the stream process has another version than the daemon.",
			Remedy:  "systemctl restart headgate-vip",
		},
		{
			Code: VIPProcessUnreachable, Severity: Critical, Degrades: true, Topic: TopicVIP,
			Meaning: "The VIP process is needed, but is stopped or hangs.",
			Remedy:  "systemctl restart headgate-vip",
		},
		{
			Code: StreamProcessUnreachable, Severity: Critical, Degrades: true, Topic: TopicHost,
			Meaning: "The stream process is needed, but is stopped or hangs.",
			Remedy:  "systemctl restart headgate-stream",
		},
		{
			Code: StreamsOutdated, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The stream process has not accepted the newest TCP and UDP services.",
			Remedy:  "journalctl -u headgate-stream -n 50",
		},
		{
			Code: ForwardingOutdated, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "Changes of TCP and UDP services do not reach the kernel.",
			Remedy:  "journalctl -u headgate-vip -n 50",
		},
		{
			Code: MostNodesLost, Severity: Critical, Degrades: true, Topic: TopicHost, GradeFact: "network",
			Meaning: "More than half of the nodes do not respond to this host.",
			Remedy:  "headgate reach",
		},
		{
			Code: ResourceExhausted, Severity: Critical, Degrades: true, Topic: TopicHost,
			Meaning: "The host rejects traffic for lack of a resource, such as connections. The message names the setting.",
			Remedy:  RunDoctor,
		},
		{
			Code: DiskFull, Severity: Critical, Degrades: true, Topic: TopicHost, GradeFact: "disk",
			Meaning: "The disk of `stateDir` is 95 % full, so large uploads are rejected.",
			Remedy:  "df -h",
		},
		{
			Code: StateLogFailing, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "disk",
			Meaning: "The state log cannot be written, so the proxy would restart with an old state.",
			Remedy:  RunDoctor,
		},
		{
			Code: ComponentFailed, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "A host feature, such as the metrics port, has failed. The daemon retries it.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: ACMEFailing, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "This host cannot take part in ordering certificates.",
			Remedy:  "headgate certificates",
		},
		{
			Code: TracingFailing, Severity: Warning, Topic: TopicHost,
			Meaning: "Traces cannot be exported.",
			Remedy:  "headgate.yaml: tracing.endpoint",
		},
		{
			Code: DashboardPortTaken, Severity: Warning, Topic: TopicHost,
			Meaning: "Another program listens on dashboard.listen, and gets the tokens and sessions that are sent there.",
			Remedy:  "headgate token list  # after you have freed the port; revoke those that were used meanwhile",
		},
		{
			Code: ConfigRefused, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "The configuration file is invalid, or its reload was refused, so the last good version is in use.",
			Remedy:  "headgate check",
		},
		{
			Code: RestartPending, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "Some changed settings need a restart. The message names the unit.",
			Remedy:  "headgate check",
		},
		{
			Code: DirectivesRefused, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "nginx rejects a file of custom directives. The last good version of the file stays in force.",
			Remedy:  "headgate check",
		},
		{
			Code: DirectivesMissing, Severity: Critical, Degrades: true, Topic: TopicHost, GradeFact: "files",
			Meaning: "nginx rejects a file of custom directives, and there is no good version to use instead.",
			Remedy:  "headgate check",
		},
		{
			Code: FilesMissing, Severity: Warning, Degrades: true, Topic: TopicHost, GradeFact: "files",
			Meaning: "This host lacks a file that its group has, such as a plugin.",
			Remedy:  "headgate reload  # after copying the file",
		},
	}
}
