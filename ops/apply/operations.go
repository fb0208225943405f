package apply

import (
	"context"
	"errors"
	"net/http"

	"headgate/api"
	"headgate/api/diffreport"
	"headgate/sync/source/manifeststore"
)

type nameInput struct {
	Name string `path:"name" doc:"Name of the manifest."`
}

type getInput struct {
	nameInput
	Version int `query:"version" doc:"An earlier version instead of the current one."`
}

type historyInput struct {
	nameInput
	api.Paging
}

type changeInput struct {
	nameInput
	DryRun      bool   `query:"dryRun" doc:"Check and compare, but change nothing."`
	Force       bool   `query:"force" doc:"Make the change even if it causes errors, such as a missing Service."`
	IfMatch     string `header:"If-Match" doc:"Only if the manifest has this ETag, which is its version in quotes."`
	IfNoneMatch string `header:"If-None-Match" doc:"With *: only if the manifest does not exist."`
}

type putInput struct {
	changeInput
	Plugin bool `query:"plugin" doc:"The body is a Lua plugin, and the name ends in .lua. Only root may do that, on the admin socket."`
	Body   api.YAML
}

type deleteInput struct {
	changeInput
	Purge          bool `query:"purge" doc:"Also remove the earlier versions, with their Secrets, from the disk."`
	IgnoreNotFound bool `query:"ignoreNotFound" doc:"Succeed if there is no such manifest."`
}

type rollbackInput struct {
	changeInput
	To int `query:"to" doc:"Version to return to; by default the one before the current."`
}

type diffInput struct {
	Body struct {
		Manifests string `json:"manifests"`
	}
}

type versionPage = api.Page[manifeststore.Version]

// It is safe to call Operations on a zero Service, because only the handlers use the fields.
func (s *Service) Operations() []api.Operation {
	return []api.Operation{
		api.Read("diff", "POST /diff", "The changes that adding or replacing these objects would cause, in the format of `headgate diff`.",
			s.preview).WithRole(api.Admin),
		api.Read("listManifests", "GET /manifests", "The applied manifests, as `headgate get`.", s.list),
		api.Read("getManifest", "GET /manifests/{name}", "A manifest without the values of its Secrets, and its ETag.",
			s.get).WithRole(api.Admin),
		api.Read("listManifestVersions", "GET /manifests/{name}/versions", "The stored versions of a manifest, newest first.", s.history),
		api.Write("applyManifest", "PUT /manifests/{name}", "Create or replace a manifest: Kubernetes objects in YAML or JSON.", s.put),
		api.Write("deleteManifest", "DELETE /manifests/{name}", "Stop serving a manifest.", s.remove),
		api.Write("rollbackManifest", "POST /manifests/{name}/rollback", "Serve an earlier version of a manifest again.", s.rollback),
	}
}

func (s *Service) preview(ctx context.Context, in diffInput) (diffreport.Report, error) {
	if err := s.previewLock.acquire(ctx); err != nil {
		return diffreport.Report{}, err
	}
	defer s.previewLock.release()
	objects, err := s.Manifests.WhatIf([]byte(in.Body.Manifests))
	if err != nil {
		return diffreport.Report{}, err
	}
	report, _, err := s.Compare(ctx, objects)
	return report, err
}

func (s *Service) list(_ context.Context, in api.Paging) (versionPage, error) {
	searchText := func(v manifeststore.Version) string { return v.Name }
	return api.Paginate(in, s.Manifests.List(), searchText), nil
}

func (s *Service) get(ctx context.Context, in getInput) (manifeststore.Manifest, error) {
	m, err := s.Manifests.Get(in.Name, in.Version)
	if err == nil {
		api.ExchangeOf(ctx).Header.Set("Etag", m.ETag())
	}
	return m, err
}

func (s *Service) history(_ context.Context, in historyInput) (versionPage, error) {
	list, err := s.Manifests.History(in.Name)
	searchText := func(v manifeststore.Version) string { return v.By }
	return api.Paginate(in.Paging, list, searchText), err
}

func (s *Service) put(ctx context.Context, in putInput) (Result, error) {
	return s.applyChange(ctx, in.changeInput, func(r manifeststore.Request) (*manifeststore.Draft, error) {
		r.Plugin = in.Plugin
		return s.Manifests.Put(r, in.Body)
	})
}

func (s *Service) remove(ctx context.Context, in deleteInput) (Result, error) {
	result, err := s.applyChange(ctx, in.changeInput, s.Manifests.Delete)
	apiErr, isAPIError := errors.AsType[*api.Error](err)
	notFound := isAPIError && apiErr.Status == http.StatusNotFound
	if notFound && in.IgnoreNotFound {
		return Result{Version: manifeststore.Version{Name: in.Name, Deleted: true}, DryRun: in.DryRun, Served: true}, nil
	}
	if err == nil && in.Purge && !in.DryRun {
		err = s.Manifests.Purge(result.Version)
	}
	return result, err
}

func (s *Service) rollback(ctx context.Context, in rollbackInput) (Result, error) {
	return s.applyChange(ctx, in.changeInput, func(r manifeststore.Request) (*manifeststore.Draft, error) {
		return s.Manifests.Rollback(r, in.To)
	})
}
