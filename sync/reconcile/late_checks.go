package reconcile

import (
	"fmt"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func (l *Loop) withLateCheckWarnings(result *compose.Result, objects *snapshot.Snapshot) *compose.Result {
	if l.cfg.Checker == nil {
		return result
	}
	delayedNamespaces := l.cfg.Checker.Delayed()
	if len(delayedNamespaces) == 0 {
		return result
	}
	late := map[snapshot.Key]bool{}
	for check := range result.HealthChecks.All() {
		namespace, name := check.Upstream.Namespace(), check.Upstream.ServiceName()
		late[snapshot.Key{Namespace: namespace, Name: name}] = slices.Contains(delayedNamespaces, namespace)
	}
	var problems []problem.Problem
	for _, service := range objects.Services {
		if !late[service.Key] {
			continue
		}
		problems = append(problems, problem.Problem{
			Object: problem.ObjectOf("Service", &service.Meta), Field: "metadata.annotations[headgate.io/health-check]",
			Reason: problem.HealthChecksLate, Warning: true,
			Message: fmt.Sprintf("health checks are late, because namespace %s needs more concurrent checks than its share allows; "+
				"write a longer interval or a shorter timeout, or ask the administrator to raise healthChecks.concurrency", service.Namespace),
		})
	}
	return result.WithProblems(problems)
}
