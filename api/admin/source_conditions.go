package admin

import (
	"fmt"
	"strings"

	"headgate/internal/health"
)

const caRotatedSuffix = "has published a new CA, which this host now trusts; " +
	"replace the kubeconfig before the old CA and the old ServiceAccount key are removed"

func (s Status) sourceConditions() (list health.List) {
	if c, found := s.Source.condition(); found {
		if s.Source.Failing() {
			c = c.LoweringGrade(s.Source.Error)
		}
		list = append(list, c)
	}
	// All hosts usually share this fault, so it does not lower the grade. A host that misses changes alone falls behind its partners.
	if len(s.Source.FailingWatches) > 0 {
		list.Add(health.SourceUnreadable, "%s", s.Source.describeFailingWatches())
	}
	if len(s.Source.MissingPermissions) > 0 {
		list.Add(health.PermissionMissing, "%s", s.Source.describeMissingPermissions())
	}
	if !s.Source.StoredAt.IsZero() {
		list.Add(health.HomeClusterUnavailable, "the routes and the endpoints of the primary cluster come from a copy that was stored at %s: "+
			"repair that cluster, or run `headgate clusters home`", formatTime(s.Source.StoredAt))
	}
	if s.Source.StoredCopyError != "" {
		list.Add(health.HomeClusterUnavailable, "no cluster's changes are applied until the primary cluster can be read: %s",
			s.Source.StoredCopyError)
	}
	if s.Source.FailedAPIServer != "" {
		list.Add(health.KubeconfigServerDown, "%s", s.Source.describeFailedServer())
	}
	if s.Source.CARotated {
		list.Add(health.ClusterCARotated, "the cluster %s", caRotatedSuffix)
	}
	if s.CredentialExpiring() {
		credential := s.Source.Credential
		verb := "expires"
		if !s.Time.Before(credential.Expires) {
			verb = "expired"
		}
		list.Add(health.CredentialExpiring, "this host needs a new kubeconfig: the %s %s at %s",
			credential.Kind, verb, formatTime(credential.Expires))
	}
	return list
}

func (s Source) describeFailedServer() string {
	return fmt.Sprintf("the kubeconfig's API server %s cannot be used, so this host uses %s instead; "+
		"kubelets and kubectl cannot switch like this",
		s.FailedAPIServer, s.APIServer)
}

func (s Source) describeMissingPermissions() string {
	return "the roles do not allow this host to " + joinFirst(s.MissingPermissions)
}

func (s Source) describeFailingWatches() string {
	return "the API server is ready, but this host cannot watch " + joinFirst(s.FailingWatches) +
		", and misses their changes: look for the cause in the API server's log"
}

// DescribeWait says what the first sync waits for, or returns "".
func (s Source) DescribeWait() string {
	if len(s.WaitsFor) == 0 {
		return ""
	}
	return "waiting for the API server to send " + joinFirst(s.WaitsFor)
}

func joinFirst(items []string) string {
	const maxShown = 4
	text := strings.Join(items[:min(maxShown, len(items))], ", ")
	if more := len(items) - maxShown; more > 0 {
		text += fmt.Sprintf(" (and %d more)", more)
	}
	return text
}

func (s Source) condition() (health.Condition, bool) {
	switch {
	case !s.Synced && !s.Healthy && s.Error != "":
		reasons := strings.TrimSuffix(s.Error+"; "+s.DescribeWait(), "; ")
		return health.New(health.SourceNotSynced, "the source has not been read completely yet: %s", reasons), true
	case !s.Synced && len(s.WaitsFor) > 0:
		return health.New(health.SourceNotSynced, "the source has not been read completely yet: %s", s.DescribeWait()), true
	case !s.Synced:
		return health.New(health.SourceNotSynced, "the source has not been read completely yet"), true
	case !s.Healthy && s.PreviousKubeconfig:
		return health.New(health.KubeconfigNotInUse, "the cluster is read with the previous kubeconfig since %s: %s",
			formatTime(s.Since), orUnknown(s.Error)), true
	case !s.Healthy:
		return health.New(health.SourceUnreadable, "the source cannot be read since %s: %s", formatTime(s.Since), orUnknown(s.Error)), true
	case s.Failing():
		return health.New(health.SourceFailing, "the last request to the source has failed: %s", s.Error), true
	}
	return health.Condition{}, false
}

func (s Status) servedStateConditions() (list health.List) {
	if held := s.LossGuard.HeldDeletion; held != nil {
		list.Add(health.DeletionHeld, "the source suddenly lists far fewer objects: %s; at %s it listed %s (%s); "+
			"still serving the old ones, until %s at the latest; if they are really gone, run `headgate accept`",
			held.Now, formatTime(held.Since), held.Before, held.Why, formatTime(held.Until))
	}
	if s.LossGuard.TooOld {
		list.Add(health.StateTooOld, "the served state is %s old, and lossGuard.maxAge is %s: still serving it; repair the source",
			roundedDuration(s.LossGuard.AgeSeconds), roundedDuration(s.LossGuard.MaxAgeSeconds))
	}
	if lostNodesMessage := s.Reach.FreezeReason; lostNodesMessage != "" {
		c := health.New(health.MostNodesLost,
			"%s: their endpoints are kept, and this host's health grade is lowered; check its link, and see `headgate reach`", lostNodesMessage)
		list = append(list, c.LoweringGrade(lostNodesMessage))
	}
	if s.LastKnownGood {
		list.Add(health.ServingLastKnownGood, "serving the last good state from the state log%s", s.LastKnownGoodState)
	}
	return list
}

// Clusters that get no traffic are ignored, because they may be half built or already shut down.
func (s Status) clusterConditions() (list health.List) {
	for _, cluster := range s.Clusters {
		if cluster.InUse {
			list = append(list, cluster.conditions()...)
		}
	}
	return list
}

func (c Cluster) conditions() (list health.List) {
	for _, problem := range c.Problems {
		if c.Home && problem == c.Source.Error {
			continue // sourceConditions already reports the home cluster's connection error
		}
		list = append(list, health.New(health.ClusterProblem, "cluster %s: %s", c.Name, problem).About(c.Name))
	}
	if c.Home {
		return list // sourceConditions also makes the remaining checks for the home cluster
	}
	// A failing source must lower the host's health grade, and one condition is enough for that.
	if c.Source.Failing() {
		detail := "cluster " + c.Name + ": " + c.Source.Error
		if len(list) == 0 {
			list = append(list, health.New(health.SourceFailing, "%s", detail).About(c.Name))
		}
		list[0] = list[0].LoweringGrade(detail)
	}
	if c.Source.FailedAPIServer != "" {
		list = append(list, health.New(health.KubeconfigServerDown, "cluster %s: %s", c.Name, c.Source.describeFailedServer()).About(c.Name))
	}
	if c.Source.CARotated {
		list = append(list, health.New(health.ClusterCARotated, "cluster %s %s", c.Name, caRotatedSuffix).About(c.Name))
	}
	if len(c.Source.FailingWatches) > 0 {
		list = append(list, health.New(health.ClusterProblem, "cluster %s: %s", c.Name, c.Source.describeFailingWatches()).About(c.Name))
	}
	if len(c.Source.MissingPermissions) > 0 {
		missing := health.New(health.PermissionMissing, "cluster %s: %s", c.Name, c.Source.describeMissingPermissions()).About(c.Name)
		list = append(list, missing.WithRemedy("headgate bootstrap --endpoints-only  # against that cluster, with your usual flags"))
	}
	return list
}
