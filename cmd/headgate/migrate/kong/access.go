package kong

import (
	"cmp"
	"crypto/sha1"
	"encoding/base64"
	"regexp"
	"slices"
	"strings"

	"headgate/cmd/headgate/migrate/frame"
)

// consumer is a KongConsumer with its credentials.
type consumer struct {
	*frame.Object
	// name is its username, unless that cannot be the key of a Secret.
	name   string
	keys   []frame.Value
	groups []string
	// logins are lines of htpasswd. alias is set if one has another name than the consumer.
	logins []frame.Value
	alias  bool
}

var secretKey = regexp.MustCompile(`^\w[-.\w]{0,200}$`)

// consumersOf reads those of a class. Kong ignores all others.
func (c *converter) consumersOf(class string) []*consumer {
	if all, known := c.consumers[class]; known {
		return all
	}
	var all []*consumer
	for _, o := range c.Objects(kindConsumer) {
		if frame.ClassOf(o) != class {
			continue
		}
		user := &consumer{Object: o, name: o.Key("username").Text()}
		if id := o.Key("custom_id"); id.Exists() {
			id.Differs("backends do not get X-Consumer-Custom-ID")
		}
		if !secretKey.MatchString(user.name) || slices.ContainsFunc(all, func(other *consumer) bool { return other.name == user.name }) {
			user.name = o.Namespace + "_" + o.Name
			o.Key("username").Differs("it is missing, repeated or no valid key of a Secret, so the consumer is called %s", user.name)
		}
		for _, field := range o.Key("credentials").Items() {
			if !c.readCredential(user, field) { // it may name a group that is denied
				field.Differs("the input lacks this Secret, its type or a usable value, so the consumer is left out; add it, or read the cluster")
				o.Key("credentials").Use()
				user.keys, user.logins = nil, nil
				break
			}
		}
		all = append(all, user)
	}
	c.consumers[class] = all
	return all
}

// readCredential reports whether the Secret is usable. The type decides, because the key of a jwt credential is public.
func (c *converter) readCredential(user *consumer, field frame.Field) bool {
	secret := field.Text()
	data, known := c.SecretData(user.Namespace, secret)
	switch kind := cmp.Or(c.SecretLabel(user.Namespace, secret, prefix+"credential"), data["kongCredType"]); kind {
	case keyAuth:
		user.keys = append(user.keys, frame.Value{Namespace: user.Namespace, Secret: secret, Key: "key"})
		return data["key"] != "" && !strings.ContainsAny(data["key"], "\r\n") && data["ttl"] == ""
	case basicAuth:
		sum := sha1.Sum([]byte(data["password"])) // a salt would change the output with each run
		user.logins = append(user.logins, frame.Value{Hidden: data["username"] + ":{SHA}" + base64.StdEncoding.EncodeToString(sum[:])})
		user.alias = user.alias || data["username"] != user.name
		return data["username"] != "" && data["password"] != "" && !strings.ContainsAny(data["username"], ":\r\n")
	case acl:
		user.groups = append(user.groups, data["group"])
		return data["group"] != ""
	default:
		return known && kind != ""
	}
}

// admits applies the rule's acl, if it has one.
func (r *rule) admits(user *consumer) bool {
	if r.plugins[acl] == nil {
		return true
	}
	config, member := r.plugins[acl].Key("config"), func(group string) bool { return slices.Contains(user.groups, group) }
	allow, deny := config.Key("allow").Texts(), config.Key("deny").Texts()
	return !slices.ContainsFunc(deny, member) && (slices.ContainsFunc(allow, member) || allow == nil && deny != nil)
}

// admitGroups only checks the plugin. Those that authenticate apply it.
func (r *rule) admitGroups(config frame.Field) {
	r.admits(&consumer{})
	if hide := config.Key("hide_groups_header"); !hide.Bool() {
		hide.Differs("backends do not get X-Consumer-Groups")
	}
	if r.plugins[keyAuth] == nil && r.plugins[basicAuth] == nil {
		r.close(r.at, "its acl needs consumers, and only key-auth and basic-auth are converted")
	}
}

func (r *rule) askKey(config frame.Field) {
	keys, admitted := map[string][]frame.Value{}, []string{}
	for _, user := range r.consumersOf(r.class()) {
		if r.From = append(r.From, user.Field); len(user.keys) > 0 {
			if keys[user.name] = user.keys; r.admits(user) {
				admitted = append(admitted, user.name)
			}
		}
		r.applyOwnPlugins(user)
	}
	if field := config.Key("key_in_header"); field.Exists() && !field.Bool() {
		field.Close("headgate reads API keys from headers only")
	}
	if field := config.Key("key_in_query"); !field.Exists() || field.Bool() {
		field.Differs("a key in the query is not read, so such requests get 401")
	}
	if field := config.Key("hide_credentials"); !field.Bool() {
		field.Note("backends do not get the key")
	}
	config.Key("realm").Text()
	config.Key("run_on_preflight").Bool() // a CORS filter answers preflights
	headers := config.Key("key_names").Texts()
	if headers == nil {
		headers = []string{"apikey"}
	}
	if !r.identifies(len(admitted)) {
		return
	}
	secret, methods := r.Secret(config, r.Gateway("").Namespace, r.class()+"-keys", keys), []frame.Map{}
	for _, header := range headers {
		if methods = append(methods, frame.Map{"apiKey": frame.Map{"secret": secret, "from": header}}); strings.EqualFold(header, "Authorization") {
			config.Key("key_names").Differs("in Authorization, the key must follow the word Bearer")
		}
	}
	r.spec["authenticate"], r.spec["forward"] = methods, frame.Map{"X-Consumer-Username": "sub"}
	if r.plugins[acl] != nil {
		r.spec["allow"] = []frame.Map{{"claims": frame.Map{"sub": admitted}}}
	}
}

// askPassword puts only those users into the Secret whom the acl admits, because their names are values of Secrets.
func (r *rule) askPassword(config frame.Field) {
	var logins []frame.Value
	alias, name := false, r.class()+"-users"
	for _, user := range r.consumersOf(r.class()) {
		if r.From = append(r.From, user.Field); r.admits(user) {
			logins, alias = append(logins, user.logins...), alias || user.alias
		}
		r.applyOwnPlugins(user)
	}
	config.Key("hide_credentials").Bool()
	realm := cmp.Or(config.Key("realm").Text(), "service")
	if !r.identifies(len(logins)) {
		return
	}
	if groups := r.plugins[acl]; groups != nil {
		name += "-" + groups.Name
		groups.Key("plugin").Note("with basic-auth, users of other groups get 401 instead of 403")
	}
	secret := r.Secret(config, r.Gateway("").Namespace, name, map[string][]frame.Value{"auth": logins})
	r.spec["authenticate"] = []frame.Map{{"basic": frame.Map{"secret": secret, "realm": realm}}}
	if alias {
		config.Object().Key("plugin").Differs("some users have other names than their consumers; backends get no X-Consumer-Username, and a consumer's own limit misses them")
		frame.SetHeader(r.RequestHeaders(), "X-Consumer-Username", "")
	} else {
		r.spec["forward"] = frame.Map{"X-Consumer-Username": "sub"}
	}
}

// identifies closes the rule unless it has one way to admit somebody. Backends trust Kong's headers, so no client may send them.
func (r *rule) identifies(admitted int) bool {
	switch {
	case r.plugins[keyAuth] != nil && r.plugins[basicAuth] != nil:
		r.close(r.at, "it has both key-auth and basic-auth; write an EdgePolicy with authenticate")
	case admitted == 0:
		r.close(r.at, "the input has no KongConsumer of the class %s that it admits; add them with their Secrets, or read the cluster", r.class())
	default:
		for name := range strings.FieldsSeq("X-Consumer-ID X-Consumer-Custom-ID X-Consumer-Groups X-Credential-Identifier X-Anonymous-Consumer X-Authenticated-Groups") {
			frame.SetHeader(r.RequestHeaders(), name, "")
		}
		return true
	}
	return false
}

// applyOwnPlugins takes those of a consumer. One that a route or a Service names, too, holds only there.
func (r *rule) applyOwnPlugins(user *consumer) {
	field := user.Annotation(prefix + "plugins")
	field.Text()
	for _, o := range r.pluginsOf(user.Object) {
		switch {
		case o == nil:
			field.Close(missingPlugin)
		case o.Key("disabled").Bool():
			o.Note("it is disabled, and is left out")
		case r.attached[o] && !slices.Contains(r.named, o):
		case o.Key("plugin").Text() == rateLimiting:
			r.From = append(r.From, o.Field)
			r.addLimits(o.Key("config"), frame.Map{"claims": frame.Map{"sub": []string{user.name}}})
			if listRest(o); r.plugins[rateLimiting] != nil {
				field.Differs("the limit of a route applies beside this one, and is not replaced")
			}
		case onlyTunes(o.Key("plugin").Text()):
			field.Differs("%s is not converted for one consumer", o)
		default:
			r.close(r.at, "%s of %s may restrict access, and is not converted for one consumer", o, user)
		}
	}
}

func (r *rule) admitAddresses(config frame.Field) {
	clients := frame.Map{}
	for _, key := range []string{"allow", "deny"} {
		if addresses := config.Key(key).Texts(); addresses != nil {
			clients[key] = addresses
		}
	}
	for _, key := range []string{"status", "message"} {
		if field := config.Key(key); field.Exists() {
			field.Differs("refused clients get 403 with headgate's page")
		}
	}
	if len(clients) == 0 {
		config.Close("it has neither allow nor deny; write one")
		return
	}
	r.spec["clients"] = clients
}
