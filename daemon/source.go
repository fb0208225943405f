package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/component/clusters/home"
	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/reconcile"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lossguard"
	"headgate/sync/source/manifests"
	"headgate/sync/source/rbac"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
)

// source abstracts where the Kubernetes objects come from, and where their statuses are written: a cluster, folders of manifests, or
// nowhere (standalone).
type source struct {
	kind    string // "cluster", "manifests" or "standalone"
	objects reconcile.Source
	run     func(context.Context) error
	// runStatusWriter writes statuses and Events. It must stop before run does, because it uses the same connection.
	runStatusWriter func(context.Context) error
	// statusConflicts lists the Services whose status another controller keeps overwriting. It is nil if no status is written.
	statusConflicts func() []problem.Problem
	// reportTraffic writes Events about failing requests. It is nil if no status is written.
	reportTraffic func(context.Context, []kubestatus.TrafficEvent)
	// health returns the state of the source, and is safe for concurrent use. It leaves the field Synced unset, because that comes from the
	// reconcile loop.
	health func() admin.Source
	// afterReconcile is called after each successful pass of the reconcile loop, with the statuses to write. It does not block.
	afterReconcile        func(kubestatus.Desired)
	setPublishedAddresses func(config.Publish) error
	// setHosts makes the statuses follow the hosts. It is nil if no status is written.
	setHosts func(kubestatus.Hosts)
	// setControllers changes the controller names whose GatewayClasses are watched. It is nil unless the source is a cluster.
	setControllers func([]string)
	// setAdoption changes which objects of other controllers are watched, as during a migration. It is nil unless the source is a cluster.
	setAdoption func(kubewatch.Adoption)
	// apiServers returns the addresses of the API servers, which backends must not use.
	apiServers func() []netip.Addr
	// healthForLossGuard reports signs that the source is faulty, and so might report deletions by mistake.
	healthForLossGuard func() lossguard.SourceHealth
	// relist rereads all objects from the API server. It is nil unless the source is a cluster.
	relist func()
	// rescan rereads the folders, and returns once the objects are up to date. It is nil for other sources.
	rescan func(context.Context) error
	// secrets and configMaps watch individual objects once something references them. They are nil if the source reads all objects.
	secrets, configMaps reconcile.OnDemandFetcher
	// programmed determines the condition "Programmed" of Gateways. It records what this host serves, and asks the other gateway hosts.
	programmed *programmed.Host
	// cluster and watcher are nil unless the source is a cluster.
	cluster *component.Cluster
	watcher *kubewatch.Source
}

func (s *source) newLossGuard(c config.Config, file string, log *slog.Logger) *lossguard.Guard {
	var identityOf func(*snapshot.Snapshot) string
	if s.watcher != nil {
		// `headgate clusters home` can switch to another cluster than the configured one, even at run time. So take the initial identity from
		// the kubeconfig that is in use, and each later identity from the snapshot.
		c.Kubeconfig, _ = s.watcher.Kubeconfig()
		identityOf = func(objects *snapshot.Snapshot) string {
			return assemble.SourceIdentity(config.Config{Kubeconfig: objects.Kubeconfig, Namespaces: c.Namespaces})
		}
	}
	return lossguard.New(lossguard.Config{
		Source: s.objects, Health: s.healthForLossGuard, Relist: s.relist,
		Limits: assemble.LossGuard(c), MaxAge: time.Duration(c.LossGuard.MaxAge),
		File: file, Identity: assemble.SourceIdentity(c), IdentityOf: identityOf, Logger: log.With("component", "lossguard"),
	})
}

func newSource(c config.Config, version string, log *slog.Logger) (s source, err error) {
	programmedChecker := newProgrammedChecker(c)
	switch {
	case c.Standalone:
		s = newStandaloneSource()
	case c.Kubeconfig != "":
		s, err = newClusterSource(c, version, programmedChecker, log)
	default:
		s, err = newFolderSource(c, log)
	}
	s.programmed = programmedChecker
	return s, err
}

func newFolderSource(c config.Config, log *slog.Logger) (source, error) {
	folders, err := manifests.New(manifests.Config{Folders: c.Manifests, StateDir: c.StateDir, Logger: log.With("component", "manifests")})
	if err != nil {
		return source{}, err
	}
	return source{
		kind: "manifests", objects: folders, run: folders.Run, rescan: folders.Rescan, runStatusWriter: blockUntilDone,
		health: func() admin.Source {
			h := folders.Health()
			return admin.Source{Kind: "manifests", Detail: strings.Join(c.Manifests, ", "), Healthy: h.Healthy, Since: h.Since, Error: h.Reason}
		},
		afterReconcile:        func(kubestatus.Desired) {},
		setPublishedAddresses: func(config.Publish) error { return nil },
		apiServers:            func() []netip.Addr { return nil },
		healthForLossGuard:    func() lossguard.SourceHealth { return assemble.FolderSourceHealth(folders.Health()) },
	}, nil
}

// shortenHTTP2Timeouts makes client-go ping a silent connection after 10 s, and close it 5 s later. By default, that takes 45 s.
// client-go reads these variables when it creates a transport. Values that the administrator has set are kept.
func shortenHTTP2Timeouts() error {
	for name, seconds := range map[string]string{"HTTP2_READ_IDLE_TIMEOUT_SECONDS": "10", "HTTP2_PING_TIMEOUT_SECONDS": "5"} {
		if _, set := os.LookupEnv(name); set {
			continue
		}
		if err := os.Setenv(name, seconds); err != nil {
			return fmt.Errorf("set %s: %w", name, err)
		}
	}
	return nil
}

func newClusterSource(c config.Config, version string, programmedChecker *programmed.Host, log *slog.Logger) (source, error) {
	if err := shortenHTTP2Timeouts(); err != nil {
		return source{}, err
	}
	// `headgate clusters home` can override the configured kubeconfig.
	watchConfig := assemble.HomeWatch(c, home.EffectiveConfig(c).Kubeconfig, version)
	watchConfig.Logger = log.With("component", "kubewatch")
	watchConfig.GatewayDir = assemble.PathsOf(c).Gateways
	watchConfig.ServersFile = assemble.PathsOf(c).APIServers
	watchConfig.SaveServers = true
	watchConfig.Writes = writePermissions(c)
	// The watcher and the status writer need each other. The callback only runs after both have been created and started.
	var writer *kubestatus.Writer
	if c.Status.Enabled {
		watchConfig.StatusChanged = func(kind string, key snapshot.Key) { writer.StatusChanged(kind, key) }
	}
	watcher, err := kubewatch.New(watchConfig)
	if err != nil {
		return source{}, err
	}
	s := source{
		kind: "cluster", objects: watcher, watcher: watcher, run: watcher.Run, runStatusWriter: blockUntilDone,
		health: func() admin.Source {
			kubeconfig, _ := watcher.Kubeconfig()
			return assemble.ClusterHealth(kubeconfig, watcher.Health())
		},
		afterReconcile:        func(kubestatus.Desired) {},
		setPublishedAddresses: func(config.Publish) error { return nil },
		apiServers:            watcher.APIServers,
		healthForLossGuard:    func() lossguard.SourceHealth { return assemble.ClusterSourceHealth(watcher.Health()) },
		relist:                watcher.Relist,
		secrets:               watcher,
		configMaps:            watcher.ConfigMaps(),
		cluster: &component.Cluster{
			Client: watcher.Client, Lookup: watcher.Lookup, ForbidsSecrets: watcher.ForbidsSecrets, APIServers: watcher.APIServers,
			Credentials: func() vipclient.ClusterCredentials {
				return vipclient.ClusterCredentials(watcher.HealthCheckCredentials())
			},
		},

		setControllers: watcher.SetControllers,
		setAdoption:    watcher.SetAdoption,
	}
	if !c.Status.Enabled {
		return s, nil
	}
	writer, err = kubestatus.New(kubestatus.Config{
		Observed: watcher.Observed, Programmed: programmedChecker.Query,
		Client: watcher.Client, Addresses: c.Publish.All(), HostAddresses: addressesOfHosts(c.Publish), ClearOnStop: c.Publish.ClearOnStop,
		ClassAddresses: routing.PublishedByClass(c),
		LeaseNamespace: c.Status.LeaseNamespace, LeaseName: c.Status.LeaseName, Logger: log.With("component", "kubestatus"),
	})
	if err != nil {
		return source{}, err
	}
	s.afterReconcile = writer.Update
	s.runStatusWriter = writer.Run
	s.statusConflicts = writer.Conflicts
	s.reportTraffic = writer.ReportTraffic
	s.setHosts = writer.SetHosts
	s.setPublishedAddresses = func(p config.Publish) error {
		return writer.Publish(kubestatus.Publishing{Addresses: p.All(), HostAddresses: addressesOfHosts(p), ClearOnStop: p.ClearOnStop})
	}
	return s, nil
}

func addressesOfHosts(p config.Publish) (addresses []string) {
	for _, entry := range p.HostAddresses() {
		addresses = append(addresses, entry.Address)
	}
	return addresses
}

func writePermissions(c config.Config) (permissions []kubewatch.Permission) {
	for _, rule := range rbac.Rules(rbac.From(c)) {
		for _, verb := range rule.Verbs {
			isRead := verb == "get" || verb == "list" || verb == "watch"
			if !isRead && !rule.Optional() {
				permissions = append(permissions, kubewatch.Permission{
					Verb: verb, Group: rule.Group, Resource: rule.Resource, Namespace: rule.Namespace, Name: rule.OnlyName(),
				})
			}
		}
	}
	return permissions
}

func blockUntilDone(ctx context.Context) error {
	<-ctx.Done()
	return nil
}
