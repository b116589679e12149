package grants

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"tidemark/internal/proto/api"
)

// Grant is what a user may do. Subjects may hold wildcards.
type Grant struct {
	Name string // for readers of the configuration
	// Publish lists the subjects to which the user may publish, and DenyPublish the exceptions.
	Publish, DenyPublish []string
	Subscribe            []string
}

// User is a grant bound to a key.
type User struct {
	Grant
	Key string // the public nkey
	// Parts are narrower grants, by directory name, for connections that are named for one directory ([ConnectionFor]).
	// Without them a site that follows thousands of directories would get all permissions thousands of times.
	Parts map[string]Grant
}

// connectionFor precedes the directory in a connection's name.
const connectionFor = " for "

// ConnectionFor names a connection that is for one directory (POOL/PATH) alone.
func ConnectionFor(name, directory string) string { return name + connectionFor + directory }

// anyPart is the key in [User.Parts] of the grant for a directory that has no part of its own.
const anyPart = ""

// Of returns the permissions for one NATS connection of the user, given the connection's name. Normally they are the
// user's whole grant. But a peer has a narrower grant for each directory (u.Parts), which applies to a connection whose
// name ends in " for POOL/PATH". For a directory that is not listed there, the fallback under the key anyPart applies.
func (u User) Of(connection string) Grant {
	_, directory, found := strings.CutLast(connection, connectionFor)
	if !found || u.Parts == nil {
		return u.Grant
	}
	if part, known := u.Parts[directory]; known {
		return part
	}
	return u.Parts[anyPart]
}

// IsUserKey reports whether s is the public half of a user's Ed25519 key. NATS also has post-quantum keys, but nodes
// and peers of release 0.6.0 refuse those.
func IsUserKey(s string) bool {
	_, err := nkeys.Decode(nkeys.PrefixByteUser, []byte(s)) // it takes no other algorithm
	return err == nil && nkeys.IsValidPublicUserKey(s)
}

// inboxes is the first token of every inbox.
const inboxes = "_INBOX"

// Inbox returns the prefix of the reply subjects of the user with a public key.
func Inbox(key string) string { return inboxes + "." + key }

// HelloInbox returns the prefix of the reply subjects for a site's hello requests. A former peer may subscribe only
// there, so that it receives nothing else.
func HelloInbox(key string) string { return Inbox(key) + ".greeting" }

// User binds a grant to a public key, and adds that key's inbox and the question which site this is.
func (g Grant) User(key string) User {
	g.Publish = sortedSet(append(slices.Clone(g.Publish), api.SiteIdentity.Subject()))
	g.Subscribe = sortedSet(append(slices.Clone(g.Subscribe), Inbox(key)+".>"))
	return User{Grant: g, Key: key}
}

// Join returns the union of some grants, under a new name. A subject that one grant denies stays denied, unless another
// grant allows exactly that subject. Subjects are compared as text, so a wildcard does not lift the denial of a subject
// that it matches.
func Join(name string, grants ...Grant) Grant {
	all := Grant{Name: name}
	for _, g := range grants {
		all.Publish = append(all.Publish, g.Publish...)
		all.Subscribe = append(all.Subscribe, g.Subscribe...)
	}
	for _, g := range grants {
		for _, denied := range g.DenyPublish {
			if !slices.ContainsFunc(grants, func(other Grant) bool { return other.allows(denied) }) {
				all.DenyPublish = append(all.DenyPublish, denied)
			}
		}
	}
	all.Publish = sortedSet(all.Publish)
	all.DenyPublish = sortedSet(all.DenyPublish)
	all.Subscribe = sortedSet(all.Subscribe)
	return all
}

// allows reports whether a subject is named by the grant, and not denied.
func (g Grant) allows(subject string) bool {
	return slices.Contains(g.Publish, subject) && !slices.Contains(g.DenyPublish, subject)
}

func sortedSet(subjects []string) []string {
	slices.Sort(subjects)
	return slices.Compact(subjects)
}

// Configuration formats users as the value of "users" in a NATS server's configuration: a list in brackets. It contains
// public keys only.
func Configuration(users ...User) string {
	var b strings.Builder
	b.WriteString("[\n")
	for _, u := range users {
		fmt.Fprintf(&b, "  # %s\n  {\n    nkey: %s\n    permissions: {\n", comment(u.Name), u.Key)
		fmt.Fprintf(&b, "      publish: { allow: %s", list(u.Publish))
		if len(u.DenyPublish) > 0 {
			fmt.Fprintf(&b, ", deny: %s", list(u.DenyPublish))
		}
		fmt.Fprintf(&b, " }\n      subscribe: { allow: %s }\n    }\n  }\n", list(u.Subscribe))
	}
	b.WriteString("]\n")
	return b.String()
}

// comment makes a user's name safe for a comment in a NATS server's configuration. It replaces control characters,
// because a line break in the name would end the comment.
func comment(name string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, name)
}

// list formats subjects as a list in a NATS server's configuration: quoted strings in brackets, one to a line.
func list(subjects []string) string {
	if len(subjects) == 0 {
		return "[]"
	}
	var b strings.Builder
	b.WriteString("[\n")
	for _, s := range subjects {
		quoted, _ := json.Marshal(s) // a string always encodes
		fmt.Fprintf(&b, "        %s\n", unescape(string(quoted)))
	}
	b.WriteString("      ]")
	return b.String()
}

// unescape undoes JSON's HTML escaping, which the configuration format does not support.
func unescape(s string) string { return strings.ReplaceAll(s, `\u003e`, ">") }
