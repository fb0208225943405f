package compose

import (
	"fmt"
	"maps"

	"headgate/gateway/claim"
	"headgate/gateway/filter/basicauth/htpasswd"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// userFiles remembers what was read from Secrets, which many paths share.
type userFiles map[userFileKey]userFile

type userFileKey struct {
	secret snapshot.Key
	format htpasswd.Format
}

type userFile struct {
	src   *snapshot.Secret
	users *model.Users // nil if there are none
	err   error
}

func (f userFiles) read(src *snapshot.Secret, format htpasswd.Format) userFile {
	key := userFileKey{src.Key, format}
	if f[key].src != src {
		hashes, err := htpasswd.Read(src.Data, format)
		file := userFile{src: src, err: err}
		if len(hashes) > 0 {
			file.users = model.NewUsers(hashes)
		}
		f[key] = file
	}
	return f[key]
}

// forgetUsers drops what no route uses.
func (b *Builder) forgetUsers() {
	maps.DeleteFunc(b.userFiles, func(key userFileKey, f userFile) bool {
		return f.src != b.inputs.secrets[key.secret] || f.users == nil || b.userLists.users[f.users.ID] == 0
	})
}

// passwordAuth looks up the users of a path. There is no last good version of them: it could admit somebody who was removed.
func (h *hostBuild) passwordAuth(c *candidate, asked *claim.PasswordAuth) (_ *model.PasswordAuth, closed string) {
	namespace := c.version.Meta.Namespace
	key := asked.Secret.In(namespace)
	if key.Namespace != namespace {
		return nil, h.refuseUsers(c, problem.InvalidAnnotation, fmt.Sprintf("Secret %s is in another namespace; copy it into namespace %s and write its name", key, namespace))
	}
	h.seenSecrets, h.peerSecretKeys = append(h.seenSecrets, key), append(h.peerSecretKeys, key)
	src := h.inputs.secrets[key]
	if src == nil || src.Type == tlsSecretType { // nothing bounds the number of those
		return nil, h.refuseUsers(c, problem.SecretNotFound, fmt.Sprintf("there is no Secret %s of type Opaque; create it with the users", key))
	}
	if src.Draft != nil {
		return nil, h.refuseUsers(c, problem.ClosedForProtection, fmt.Sprintf("Secret %s cannot be used: %s", key, snapshot.HasDraft))
	}
	format := htpasswd.Format{Map: asked.Map, Digest: asked.Digest}
	if asked.Digest {
		format.Realm = asked.Realm
	}
	file := h.userFiles.read(src, format)
	if file.users == nil {
		return nil, h.refuseUsers(c, problem.InvalidUsers, fmt.Sprintf("Secret %s: %v", key, file.err))
	}
	if file.err != nil {
		h.problems = append(h.problems, c.version.Warning(c.version.Object.Setting(claim.SettingAuthSecret).Field, problem.InvalidUsers,
			fmt.Sprintf("Secret %s: %v; the valid entries are used", key, file.err)))
	}
	if h.users == nil {
		h.users = map[model.UsersID]*model.Users{}
	}
	h.users[file.users.ID] = file.users
	return &model.PasswordAuth{Digest: asked.Digest, Realm: asked.Realm, Users: file.users.ID, Namespace: namespace}, ""
}

// refuseUsers notes that the Secret closes the path, and returns the reason for the route.
func (h *hostBuild) refuseUsers(c *candidate, reason problem.Reason, why string) string {
	setting := c.version.Object.Setting(claim.SettingAuthSecret)
	why = setting.Title + ": " + why
	h.problems = append(h.problems, c.version.Problem(setting.Field, reason, why+"; until then the paths answer 503"))
	return why
}
