package home

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api"
	"headgate/api/diffreport"
	"headgate/group"
)

const (
	// ChangeTimeout limits a whole change. It is long because the new home is read twice: once for the comparison, and once to serve it.
	ChangeTimeout   = 3 * time.Minute
	readTimeout     = time.Minute
	handoverTimeout = 15 * time.Second // for the handover to reach all hosts
	pollPeriod      = 200 * time.Millisecond
)

// Request is the body of POST /clusters/home.
type Request struct {
	Cluster string `json:"cluster"`
	// DryRun only compares. Force changes the home even if something would be lost.
	DryRun bool `json:"dryRun,omitempty"`
	Force  bool `json:"force,omitempty"`
}

// Change is the response of POST /clusters/home.
type Change struct {
	// From and To are equal if the cluster was the home already. Difference is nil then.
	From       string             `json:"from"`
	To         string             `json:"to"`
	Difference *diffreport.Report `json:"difference,omitempty"`
	Losses     []Loss             `json:"losses,omitempty"`
	// Changed is true if this request has made To the home of the group.
	Changed bool `json:"changed"`
	// Pending lists the hosts that are alive and do not serve the new home yet. They keep trying.
	Pending []string `json:"pending,omitempty"`
}

func (c Change) Outcome() string {
	if c.Changed {
		return fmt.Sprintf("the primary cluster changed from %s to %s", c.From, c.To)
	}
	return "the primary cluster is still " + c.From
}

func (k *Coordinator) changeHome(ctx context.Context, request Request) (Change, error) {
	if err := k.checkRequest(request); err != nil {
		return Change{}, err
	}
	if !k.changing.TryLock() {
		return Change{}, api.Errorf(http.StatusConflict, "another `headgate clusters home` is running on this host: wait for it to end")
	}
	defer k.changing.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ChangeTimeout) // the REST API's usual timeout is too short
	defer cancel()

	currentHome := clusterNameOf(k.host.CurrentConfig(), k.wantedKubeconfig())
	change := Change{From: currentHome, To: request.Cluster}
	if change.From != change.To {
		if err := k.compareAndCommit(ctx, request, &change); err != nil {
			return Change{}, api.Errorf(http.StatusConflict, "the primary cluster is still %s: %v", change.From, err)
		}
	}
	// Also wait if the cluster already was the home, so that repeating the command reports the hosts that still lag behind.
	isRepeat := change.From == change.To && !request.DryRun
	if change.Changed || isRepeat {
		change.Pending = k.awaitHosts(ctx, readTimeout, func(response hostResponse) bool { return response.Home == request.Cluster })
	}
	return change, nil
}

func (k *Coordinator) checkRequest(request Request) error {
	c := k.host.CurrentConfig()
	var names []string
	for _, cluster := range c.Clusters {
		names = append(names, cluster.Name)
	}
	switch {
	case len(names) == 0:
		return api.Errorf(http.StatusConflict, "the configuration lists no clusters: add the setting clusters, and run `headgate reload`")
	case k.daemon.Watch == nil: // the daemon watches no cluster for its routes
		return api.Errorf(http.StatusConflict, "the routes come from manifests on this host, and only a primary cluster can be replaced: "+
			"to read the routes from a cluster, edit the configuration and restart headgate")
	case clusterNamed(c, request.Cluster) == nil:
		return api.Errorf(http.StatusBadRequest, "cluster: there is no cluster %q: write one of %s", request.Cluster, strings.Join(names, ", "))
	}
	return nil
}

// The handover goes to all hosts before the home is switched. A host without the handover would assign new addresses.
func (k *Coordinator) compareAndCommit(ctx context.Context, request Request, change *Change) error {
	// First fetch a newer handover if another host has one. Ignore errors, because unreadyHosts reports the hosts that do not respond.
	_ = k.syncHandover(ctx)
	previewed, err := k.previewChange(ctx, request.Cluster)
	if err != nil {
		return err
	}
	change.Difference = &previewed.report
	change.Losses = append(previewed.losses, k.unreadyHosts(ctx, request.Cluster)...)
	refused := len(change.Losses) > 0 && !request.Force
	if request.DryRun || refused {
		return nil
	}

	previewed.handover.Number = group.NextVersion(k.currentHandover().Number, time.Now())
	previewed.handover.To = request.Cluster
	k.layer.current.Adopt(previewed.handover)
	if err := k.layer.save(); err != nil {
		return err
	}
	hostsWithoutHandover := k.awaitHosts(ctx, handoverTimeout, func(response hostResponse) bool {
		return response.HandoverNumber == previewed.handover.Number
	})
	if len(hostsWithoutHandover) > 0 && !request.Force {
		return fmt.Errorf("the addresses and keys from the current primary cluster have not reached %s: try again",
			strings.Join(hostsWithoutHandover, ", "))
	}
	if err := k.recordHome(ctx, request.Cluster); err != nil {
		return err
	}
	k.log.Info("the primary cluster changes", "from", change.From, "to", change.To, "losses", len(change.Losses))
	change.Changed = true
	return nil
}

// A host that cannot switch would go on serving the routes of the old home.
func (k *Coordinator) unreadyHosts(ctx context.Context, cluster string) (losses []Loss) {
	results, err := k.callAll(ctx, hostRequest{Candidate: cluster})
	if err != nil {
		return []Loss{{Kind: "host", Message: err.Error()}}
	}
	for _, result := range results {
		if result.Err != nil {
			losses = append(losses, Loss{Kind: "host", Message: fmt.Sprintf("%s could not apply the change: %v", result.Host, result.Err)})
		}
	}
	return losses
}

// The error is shown on the host that asked, so its text refers to this host as "it" and "there".
func (k *Coordinator) checkCandidate(ctx context.Context, name string) error {
	c := k.host.CurrentConfig()
	if clusterNamed(c, name) == nil {
		return errors.New("its configuration does not list the cluster: add it there, and run `headgate reload`")
	}
	client := k.daemon.Clusters.Client(name)
	if client == nil {
		return errors.New("it has no connection to the cluster: run `headgate clusters` there")
	}
	// Test the permissions by listing one Ingress. So far this cluster has only provided endpoints, so its kubeconfig may lack that right.
	namespace := metav1.NamespaceAll
	if len(c.Namespaces) > 0 {
		namespace = c.Namespaces[0]
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := client.NetworkingV1().Ingresses(namespace).List(ctx, metav1.ListOptions{Limit: 1})
	if apierrors.IsForbidden(err) {
		return errors.New("its kubeconfig may not read Ingresses: " + fullRightsAdvice)
	}
	return err
}

func (k *Coordinator) awaitHosts(ctx context.Context, timeout time.Duration, done func(hostResponse) bool) []string {
	deadline := time.After(timeout)
	for {
		var pending []string
		results, err := k.callAll(ctx, hostRequest{})
		if err != nil {
			pending = append(pending, "the other hosts")
		}
		ownResponse := hostResponse{HandoverNumber: k.currentHandover().Number, Home: k.servedHome()}
		own := group.Result[hostResponse]{Host: k.host.Name, Response: ownResponse}
		for _, result := range append(results, own) {
			if result.Err != nil || !done(result.Response) {
				pending = append(pending, result.Host)
			}
		}
		if len(pending) == 0 {
			return nil
		}
		select {
		case <-time.After(pollPeriod):
		case <-deadline:
			return pending
		case <-ctx.Done():
			return pending
		}
	}
}
