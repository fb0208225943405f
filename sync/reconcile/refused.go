package reconcile

import (
	"context"
	"errors"
	"fmt"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

// FindRejected finds the parts of a model that nginx would reject, without reloading nginx. It checks the profiles (combinations of
// buffer, protocol and backend TLS settings) and the TLS servers, and bisects them if the whole configuration fails.
//
// The result maps each rejected profile name or server ID to the error message. m must have no hosts, and test must run `nginx -t`.
func Refused(ctx context.Context, m *model.Model, layout nginxconf.Layout, test func(context.Context, nginxproc.Conf) error) (map[string]string, error) {
	refused := map[string]string{}
	try := func(profiles []model.Profile, servers []*model.TLSServer) error {
		part := *m
		part.Profiles = profiles
		part.HostTLS.Servers = servers
		c, err := nginxconf.Render(&part, layout)
		if err != nil {
			return err
		}
		for name, why := range c.Refused {
			refused[name] = why
		}
		return test(ctx, confOf(c))
	}
	err := try(m.Profiles, m.HostTLS.Servers)
	if _, isRefusal := errors.AsType[*nginxproc.ConfError](err); !isRefusal {
		return refused, err
	}
	if err := try(nil, nil); err != nil {
		return nil, fmt.Errorf("the configuration without any profile: %w", err)
	}
	err = errors.Join(
		bisect(m.Profiles, func(some []model.Profile) error { return try(some, nil) },
			func(p model.Profile, why string) { refused[nginxconf.ProfileName(p)] = why }),
		bisect(m.HostTLS.Servers, func(some []*model.TLSServer) error { return try(nil, some) },
			func(s *model.TLSServer, why string) { refused[s.ID] = why }))
	return refused, err
}
