package component

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"sync"

	"headgate/api"
	"headgate/api/admin"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/sync/source/layers"
)

// Set holds the components of one daemon. It runs their tasks and calls their hooks, in the order given to NewSet.
//
// A component is one feature of the daemon, such as ACME. Its tasks are background work, and its hooks are optional callbacks. Several
// hooks belong to a sync run, in which the daemon builds the proxy's configuration from the Kubernetes objects and sends it to the proxy.
type Set struct {
	components  []Component
	supervisors []*supervisor // one for each task; it restarts the task after a failure
}

// NewSet creates a Set without starting it. Call Start, and then run the Runner of every shutdown stage.
// The daemon shuts down one Stage after another, and each component names the stage in which its tasks stop.
func NewSet(log *slog.Logger, components ...Component) *Set {
	s := &Set{components: components}
	for _, c := range components {
		for _, task := range c.Tasks {
			s.supervisors = append(s.supervisors, &supervisor{
				task: task, component: c.Name, stage: c.ShutdownStage, log: log.With("component", c.Name),
			})
		}
	}
	return s
}

// Start tries once to start each task. When it returns, every port is either open or reported as failed.
func (s *Set) Start(ctx context.Context) {
	for _, taskSupervisor := range s.supervisors {
		taskSupervisor.start(ctx)
	}
}

// Runner returns a function that runs the tasks of one stage until ctx ends. The function never returns an error, because a component
// must not stop the daemon.
func (s *Set) Runner(stage Stage) func(context.Context) error {
	return func(ctx context.Context) error {
		var running sync.WaitGroup
		for _, taskSupervisor := range s.supervisors {
			if taskSupervisor.stage == stage {
				running.Go(func() { taskSupervisor.run(ctx) })
			}
		}
		<-ctx.Done()
		running.Wait()
		return nil
	}
}

// Failures lists the tasks that have failed and are being retried.
func (s *Set) Failures() (failed []admin.FailedComponent) {
	for _, taskSupervisor := range s.supervisors {
		if message := taskSupervisor.failure.Load(); message != nil {
			failed = append(failed, admin.FailedComponent{Name: taskSupervisor.component, Error: *message})
		}
	}
	return failed
}

// Status adds the failed tasks and each component's own fields and conditions to a status.
func (s *Set) Status(status *admin.Status) {
	status.FailedComponents = append(status.FailedComponents, s.Failures()...)
	for _, c := range s.components {
		if c.Status != nil {
			c.Status(status)
		}
		if c.Conditions != nil {
			status.Conditions = append(status.Conditions, c.Conditions()...)
		}
	}
}

// Layers returns the components' layers, in the order in which they are applied. A layer adds Kubernetes objects to every snapshot.
func (s *Set) Layers() (all []layers.Layer) {
	for _, c := range s.components {
		if c.Layer != nil {
			all = append(all, c.Layer)
		}
	}
	return all
}

// Reconfigure passes a reloaded configuration to all components.
func (s *Set) Reconfigure(next *config.Config) {
	for _, c := range s.components {
		if c.Reconfigure != nil {
			c.Reconfigure(next)
		}
	}
}

// AfterBuild passes a build result through all components.
func (s *Set) AfterBuild(result *compose.Result) *compose.Result {
	for _, c := range s.components {
		if c.AfterBuild != nil {
			result = c.AfterBuild(result)
		}
	}
	return result
}

// AfterSync reports a successful sync run to all components.
func (s *Set) AfterSync(run Sync) {
	for _, c := range s.components {
		if c.AfterSync != nil {
			c.AfterSync(run)
		}
	}
}

// CatchUp waits until all components have processed earlier changes. If ctx ends first, it describes the work that is still pending.
func (s *Set) CatchUp(ctx context.Context) (pending []string) {
	for _, c := range s.components {
		if c.CatchUp == nil {
			continue
		}
		if err := c.CatchUp(ctx); err != nil {
			pending = append(pending, err.Error())
		}
	}
	return pending
}

// RegisterMetrics includes the metrics of all components in every scrape.
func (s *Set) RegisterMetrics(metrics *admin.Metrics) {
	for _, c := range s.components {
		if c.Metrics != nil {
			metrics.Include(func(context.Context) admin.Collector { return c.Metrics })
		}
	}
}

// MetricDocs describes the metrics of all components.
func (s *Set) MetricDocs() (all []admin.MetricDoc) {
	for _, c := range s.components {
		all = append(all, c.MetricDocs...)
	}
	return all
}

// Operations returns the API operations of all components.
func (s *Set) Operations() (all []api.Operation) {
	for _, c := range s.components {
		all = append(all, c.Operations...)
	}
	return all
}

// Routes returns all handlers for the admin socket, by their http.ServeMux pattern. They include the components' Topics, which handle
// requests from other hosts. The process that talks to other hosts forwards such a request to this socket.
func (s *Set) Routes() map[string]http.Handler {
	routes := map[string]http.Handler{}
	for _, c := range s.components {
		maps.Copy(routes, c.Routes)
		for topic, handler := range c.Topics {
			routes["POST "+admin.TopicPath+string(topic)] = handler
		}
	}
	return routes
}
