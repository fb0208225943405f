package health

// These codes identify conditions (faults that `headgate status` reports) about the proxy, which is nginx.
const (
	ProxyUnreachable Code = "ProxyUnreachable"
	ProxyMasterLost  Code = "ProxyMasterLost"
	WorkerHung       Code = "WorkerHung"
	WorkerErrors     Code = "WorkerErrors"
	WorkerCrashed    Code = "WorkerCrashed"
	ManyRetries      Code = "ManyRetries"
	RivalDaemon      Code = "RivalDaemon"
	ObjectsTooLarge  Code = "ObjectsTooLarge"

	ProxyUpdatePending Code = "ProxyUpdatePending"
	ProxyUpdateFailed  Code = "ProxyUpdateFailed"
)

func proxyKinds() []Kind {
	return []Kind{
		{
			Code: ProxyUnreachable, Severity: Critical, Degrades: true, Topic: TopicHost,
			Meaning: "nginx does not respond on its control socket. It is stopped, or all workers hang.",
			Remedy:  "systemctl restart headgate-proxy",
		},
		{
			Code: ProxyMasterLost, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "nginx's master process has ended, but its workers still serve.",
			Remedy:  "journalctl -u headgate -n 50",
		},
		{
			Code: WorkerHung, Severity: Critical, Degrades: true, Topic: TopicHost,
			Meaning: "A worker has not reported for 15 seconds, and its connections hang.",
			Remedy:  "kill -KILL PID",
		},
		{
			Code: WorkerErrors, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "A worker cannot use some objects. `status` lists them below the worker.",
			Remedy:  "journalctl -u headgate-proxy -n 50",
		},
		{
			Code: ManyRetries, Severity: Warning, Topic: TopicHost,
			Meaning: "For a minute, a quarter of the Services in use, and at least three, have needed 5 retries per 100 requests, " +
				"or one per 1,000 after a connect timeout. A Service that has just lost a pod does not count. " +
				"This host may lose packets to the pods. If the next host has the same condition, look at the nodes and the network.",
			Remedy: "headgate drain",
		},
		{
			Code: WorkerCrashed, Severity: Warning, Topic: TopicHost,
			Meaning: "A worker has crashed or was killed in the last 10 minutes. " +
				"The VIPs stay on this host, because a client may have caused the crash.",
			Remedy: "journalctl -u headgate-proxy -g 'exited (on|with)'",
		},
		{
			Code: ProxyUpdatePending, Severity: Warning, Topic: TopicHost,
			Meaning: "nginx or one of its libraries was updated on disk, but the old code still serves. The message says why.",
			Remedy:  "headgate proxy upgrade",
		},
		{
			Code: ProxyUpdateFailed, Severity: Warning, Topic: TopicHost,
			Meaning: "The nginx on disk cannot serve, or lacks a feature in use. The old one serves until the next restart or reboot.",
			Remedy:  "headgate check",
		},
		{
			Code: RivalDaemon, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "Another daemon pushes its state to the same proxy.",
			Remedy:  "pgrep -a headgate",
		},
		{
			Code: ObjectsTooLarge, Severity: Warning, Degrades: true, Topic: TopicHost,
			Meaning: "Some objects are too large for the proxy, which keeps their previous versions.",
			Remedy:  "headgate routes",
		},
	}
}
