package grants

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// The roles in which a key can be invited.
const (
	RoleGateway  = "gateway"
	RoleDriver   = "driver"
	RoleOperator = "operator"
	RoleMonitor  = "monitor"
	RoleDrill    = "drill"
)

// Roles names the roles in which a key can be invited.
func Roles() []string { return []string{RoleGateway, RoleDriver, RoleOperator, RoleMonitor, RoleDrill} }

// Role returns the grant of a role, and whether there is such a role.
func Role(site, role string) (Grant, bool) {
	switch role {
	case RoleGateway:
		return Gateway(site), true
	case RoleDriver:
		return Driver(site), true
	case RoleOperator:
		return Operator(site), true
	case RoleMonitor:
		return Monitor(site), true
	case RoleDrill:
		return Drill(site), true
	}
	return Grant{}, false
}

// isBuiltIn reports whether a name is that of a key that a site has without an invitation.
func isBuiltIn(name string) bool {
	return slices.Contains(append(Services(), Node, RoleGateway, RoleOperator, RoleMonitor, "gate"), name)
}

// InvitedKeysMax bounds the invited keys that a site admits at a time. Their list fits into one message.
const InvitedKeysMax = 4096

// Invited is the fold of the facts in POOLS about invited keys. Policy decides on it, and each NATS server admits the
// keys in it. The zero value is the fold of an empty stream.
type Invited struct {
	admitted map[string]events.KeyInvited // by name
	// names and keys are all that were ever used, including revoked ones.
	names, keys map[string]bool
}

// Evolve applies one fact to the set of invited keys, which operators have admitted to the site. It ignores an
// invitation with an invalid name or key, and the invitation of a key that was used before.
//
// After a repair of the stream, any earlier fact may be missing. So a revocation counts even if its invitation is
// unknown, and an invitation replaces an earlier invitation of the same name.
func (v *Invited) Evolve(fact events.Fact) {
	switch f := fact.(type) {
	case *events.KeyInvited:
		if CheckKeyName(f.Name) == nil && IsUserKey(f.Key) && !v.keys[f.Key] {
			v.use(f.Name, f.Key)
			v.admitted[f.Name] = *f
		}
	case *events.KeyRevoked:
		v.use(f.Name, f.Key)
		delete(v.admitted, f.Name)
	}
}

// use records that a name and a key have appeared in an invitation or a revocation. Such a key is never admitted again,
// and such a name is never generated again.
func (v *Invited) use(name, key string) {
	if v.admitted == nil {
		v.admitted = map[string]events.KeyInvited{}
		v.names = map[string]bool{}
		v.keys = map[string]bool{}
	}
	v.names[name] = true
	v.keys[key] = true
}

// List returns the admitted keys, sorted by name.
func (v *Invited) List() []api.AccessKey {
	all := make([]api.AccessKey, 0, len(v.admitted))
	for _, name := range slices.Sorted(maps.Keys(v.admitted)) {
		all = append(all, Describe(v.admitted[name]))
	}
	return all
}

// Describe returns an invited key as replies show it.
func Describe(f events.KeyInvited) api.AccessKey {
	return api.AccessKey{Name: f.Name, Role: f.Role, Key: f.Key, Since: f.At}
}

// users returns a NATS user for each invited key that is not revoked, by public key. It skips a key whose role only a
// later release knows.
func (v *Invited) users(site string) map[string]User {
	all := map[string]User{}
	for _, f := range v.admitted {
		if g, known := Role(site, f.Role); known {
			g.Name = f.Name + ", invited as " + f.Role
			if f.Role == RoleOperator { // a restore may bring an invited key back, which must not vouch for itself
				g.DenyPublish = append(g.DenyPublish, api.AccessAccept.Subject())
			}
			all[f.Key] = g.User(f.Key)
		}
	}
	return all
}

var keyName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}$`)

// CheckKeyName returns an error unless a name suits an invited key. Such a name needs no quotes in a shell.
func CheckKeyName(name string) error {
	if !keyName.MatchString(name) {
		// It is cut short, because it may be a token in the wrong place.
		return fault.New(fault.Usage, "key name %.24q: use at most 64 letters, digits and . - _ @, and begin with a letter or digit", name)
	}
	return nil
}

// CheckInvitation returns an error for an unknown role, or a name that is neither valid nor empty.
func CheckInvitation(role, name string) error {
	if !slices.Contains(Roles(), role) {
		return fault.New(fault.Usage, "role %.24q: it is one of %s", role, strings.Join(Roles(), ", "))
	}
	return CheckKeyName(cmp.Or(name, role))
}

// Invite checks a request to admit a key to the site, and returns the fact that records the invitation. It does not
// change v. If the request has no name for the key, Invite generates one from the role.
func (v *Invited) Invite(r api.InviteRequest, at events.Instant) (*events.KeyInvited, error) {
	if err := CheckInvitation(r.Role, r.Name); err != nil {
		return nil, err
	}
	_, taken := v.admitted[r.Name]
	switch {
	case !IsUserKey(r.Key):
		return nil, fault.New(fault.Usage, "the key is not the public half of a user's key (U…)")
	case isBuiltIn(r.Name):
		return nil, fault.New(fault.Exists, "%s is the name of a built-in key: choose another --name", r.Name)
	case taken:
		return nil, fault.New(fault.Exists,
			"a key named %s exists already: choose another --name, or run `%s` first", r.Name, hints.Command("access", "revoke", r.Name))
	case v.keys[r.Key]:
		return nil, fault.New(fault.Exists, "this key was invited before: each invitation needs a new one")
	case len(v.admitted) >= InvitedKeysMax:
		return nil, fault.New(fault.Busy,
			"the site has %d invited keys, which is the limit: revoke unused ones, see `%s`", InvitedKeysMax, hints.Command("access", "list"))
	}
	return &events.KeyInvited{Name: cmp.Or(r.Name, v.nextName(r.Role)), Role: r.Role, Key: r.Key, At: at}, nil
}

// nextName returns the first name of the form ROLE-N that no key has ever had. It does not reuse the name of a revoked
// key, because a repeated command to revoke that name would then revoke the new key.
func (v *Invited) nextName(role string) string {
	for n := 1; ; n++ {
		if name := role + "-" + strconv.Itoa(n); !v.names[name] {
			return name
		}
	}
}

// Revocable checks a request to revoke an invited key, and returns the fact that invited the key. It does not change v.
// It returns an error if no admitted key has the name, or if the request was sent with the very key that it would
// revoke.
func (v *Invited) Revocable(r api.RevokeRequest) (events.KeyInvited, error) {
	f, admitted := v.admitted[r.Name]
	switch err := CheckKeyName(r.Name); {
	case err != nil:
		return f, err
	case admitted && f.Key == r.Sender:
		return f, fault.New(fault.Denied, "%s is the key that this command uses: revoke it with another operator's key", r.Name)
	case admitted:
		return f, nil
	case isBuiltIn(r.Name):
		return f, fault.New(fault.Denied, "%s is a built-in key, which cannot be revoked, only replaced: put the same new key into %[1]s.nk in the data folder of every node, and restart them; "+
			"with an external NATS server, change the list that `tidemark access users` reads", r.Name)
	case v.names[r.Name]:
		return f, fault.New(fault.NotFound, "the key %s was revoked already", r.Name)
	}
	return f, fault.New(fault.NotFound, "there is no key named %s: see `%s`", r.Name, hints.Command("access", "list"))
}
