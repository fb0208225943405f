package home

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"headgate/api/diffreport"
	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/lastgood"
)

const (
	fullRightsAdvice = "run `headgate bootstrap` for that cluster without --endpoints-only"
	// failureGrace is how long the cluster may fail to respond before the preview gives up.
	failureGrace = 5 * time.Second
)

type preview struct {
	report   diffreport.Report
	result   *compose.Result
	losses   []Loss
	handover *handover
}

// Some Secrets and ConfigMaps are fetched only once a build has found a reference to them. So the build is repeated until it finds no new
// ones.
func (k *Coordinator) previewChange(ctx context.Context, clusterName string) (*preview, error) {
	c := k.host.CurrentConfig()
	watch, err := kubewatch.New(assemble.HomeWatch(*c, homeKubeconfig(c, clusterName), k.host.Version))
	if err != nil {
		return nil, err
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	running.Go(func() { _ = watch.Run(ctx) }) // Run always returns nil

	var secrets, configMaps []snapshot.Key
	for {
		objects, err := awaitObjects(ctx, watch, secrets, configMaps)
		if err != nil {
			return nil, fmt.Errorf("cluster %s cannot be read: %w", clusterName, err)
		}
		p, err := k.compare(ctx, clusterName, objects)
		if err != nil {
			return nil, err
		}
		countBefore := len(secrets) + len(configMaps)
		_, settingsConfigMaps := configmap.Inputs(*c, objects)
		secrets = union(secrets, p.result.BackendSecrets, p.result.CertificateSecrets)
		configMaps = union(configMaps, p.result.ConfigMaps, settingsConfigMaps)
		if len(secrets)+len(configMaps) == countBefore {
			return p, nil
		}
	}
}

func union(lists ...[]snapshot.Key) []snapshot.Key {
	all := slices.Concat(lists...)
	slices.SortFunc(all, snapshot.Key.Compare)
	return slices.Compact(all)
}

func awaitObjects(ctx context.Context, watch *kubewatch.Source, secrets, configMaps []snapshot.Key) (*snapshot.Snapshot, error) {
	began := time.Now()
	for {
		hasSecrets := watch.Want(secrets)                    //nolint:contextcheck // the watches end with watch.Run
		hasConfigMaps := watch.ConfigMaps().Want(configMaps) //nolint:contextcheck // the watches end with watch.Run
		if objects, complete := watch.Snapshot(); complete && hasSecrets && hasConfigMaps {
			return objects, nil
		}
		health := watch.Health()
		if len(health.Forbidden) > 0 {
			return nil, fmt.Errorf("its kubeconfig lacks rights that a primary cluster needs: %s (%s)", fullRightsAdvice, health.Forbidden[0])
		}
		if health.LastError != "" && time.Since(began) > failureGrace {
			return nil, fmt.Errorf("%s; see `headgate clusters`", health.LastError)
		}
		select {
		case <-watch.Changed():
		case <-time.After(pollPeriod):
		case <-ctx.Done():
			return nil, fmt.Errorf("its API server has not listed all objects within %s", readTimeout)
		}
	}
}

func (k *Coordinator) compare(ctx context.Context, clusterName string, objects *snapshot.Snapshot) (*preview, error) {
	baseline, err := k.daemon.CurrentBaseline(ctx)
	if err != nil {
		return nil, err
	}
	present, incompleteWarnings := k.presentState()
	p := &preview{losses: incompleteWarnings}
	webhookSecret, _ := config.ParseKey(k.host.Config.Webhook.WatchedSecret()) // the zero key without a webhook

	// The present home may itself rely on the handover of an earlier change, so the new handover extends that active one.
	activeHandover := k.layer.current.Load()
	p.handover = activeHandover.next(present, objects, webhookSecret)

	// k.layer would apply the active handover. Skip it, and apply the new handover directly.
	objects = withObjects(objects, p.handover.changesTo(objects))
	objects = k.daemon.PreviewAbove(k.layer, objects)

	oldHome := clusterNameOf(k.host.CurrentConfig(), present.objects.Kubeconfig)
	reachability := renameNodesForNewHome(baseline.Reachability, oldHome, clusterName)
	p.report, p.result, err = baseline.Compare(ctx, objects, reachability)
	if err != nil {
		return nil, err
	}
	p.losses = append(p.losses, findLosses(present, gatewayState{objects, p.result}, time.Now())...)
	if p.handover.Webhook != nil {
		p.report.Notes = append(p.report.Notes, fmt.Sprintf(
			"the admission webhook keeps its CA, but cluster %s does not call it: after the change, run `headgate webhook uninstall` "+
				"against the old primary cluster, and then `headgate webhook install` against the new one", clusterName))
	}
	return p, nil
}

func (k *Coordinator) presentState() (gatewayState, []Loss) {
	loop := k.host.LoopStatus()
	if loop.Result != nil && loop.Objects != nil {
		return gatewayState{objects: loop.Objects, result: loop.Result}, nil
	}
	lastGood, _ := lastgood.Read(k.host.Paths.LastGood) // The daemon reports a damaged file elsewhere.
	onlyAddresses := gatewayState{objects: &snapshot.Snapshot{}, result: &compose.Result{Model: &model.Model{}, Leases: lastGood.Leases}}
	return onlyAddresses, []Loss{{Kind: "unknown", Message: "this host has not read the present primary cluster since its start, " +
		"and has no copy of it. It cannot compare routes and access control, or carry over sticky sessions: " +
		"run the command on another host of the group if you can"}}
}

// renameNodesForNewHome returns the table of node reachability with the node names that apply after the change. Nodes of the home have no
// prefix.
func renameNodesForNewHome(table *reach.Table, oldHome, newHome string) *reach.Table {
	if table == nil || oldHome == newHome {
		return table
	}
	// A qualifier is the cluster's name in front of a node's name, or "" for the home.
	requalify := func(qualifier string) string {
		switch qualifier {
		case "":
			return oldHome
		case newHome:
			return ""
		}
		return qualifier
	}
	renameNode := func(node string) string {
		qualifier := snapshot.QualifierOfNode(node)
		return snapshot.QualifiedNode(requalify(qualifier), strings.TrimPrefix(node, qualifier+"/"))
	}
	out := *table
	out.Nodes = renameKeys(table.Nodes, renameNode)
	out.PodNetworks = renameKeys(table.PodNetworks, requalify) // The keys of this map are qualifiers, not node names.
	out.SpareNodes = nil
	for _, node := range table.SpareNodes {
		out.SpareNodes = append(out.SpareNodes, renameNode(node))
	}
	return &out
}

func renameKeys[T any](m map[string]T, rename func(string) string) map[string]T {
	renamed := make(map[string]T, len(m))
	for key, value := range m {
		renamed[rename(key)] = value
	}
	return renamed
}
