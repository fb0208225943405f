package reconcile

import (
	"context"
	"errors"
	"fmt"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// FindRejected finds the parts of a model that nginx would reject, without reloading nginx.
//
// The result maps each rejected profile name or server ID to the error message. m must have no hosts, and test must run `nginx -t`.
func FindRejected(
	ctx context.Context, m *model.Model, layout nginxconf.Layout, test func(context.Context, nginxproc.Conf) error,
) (map[string]string, error) {
	refused := map[string]string{}
	testSubset := func(profiles []model.Profile, servers []*model.TLSServer) error {
		reduced := *m
		reduced.Profiles = profiles
		reduced.HostTLS.Servers = servers
		rendered, err := nginxconf.Render(&reduced, layout)
		if err != nil {
			return err
		}
		for name, why := range rendered.Refused { // profiles that could not even be rendered
			refused[name] = why
		}
		return test(ctx, confOf(rendered))
	}
	err := testSubset(m.Profiles, m.HostTLS.Servers)
	// Stop if nginx accepts everything, or if the test itself could not run.
	if _, isRefusal := errors.AsType[*nginxproc.ConfError](err); !isRefusal {
		return refused, err
	}
	// If nginx also rejects the configuration without any profiles and servers, the cause lies elsewhere.
	if err := testSubset(nil, nil); err != nil {
		return nil, fmt.Errorf("test the configuration without the settings of routes: %w", err)
	}
	testProfiles := func(subset []model.Profile) error { return testSubset(subset, nil) }
	recordProfile := func(p model.Profile, why string) { refused[nginxconf.ProfileName(p)] = why }
	profilesErr := bisect(m.Profiles, testProfiles, recordProfile)

	testServers := func(subset []*model.TLSServer) error { return testSubset(nil, subset) }
	recordServer := func(s *model.TLSServer, why string) { refused[s.ID] = why }
	serversErr := bisect(m.HostTLS.Servers, testServers, recordServer)
	return refused, errors.Join(profilesErr, serversErr)
}
