package peers

import (
	"encoding/json"

	"github.com/nats-io/nkeys"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// A request from site to site is signed with the key that its site comes in with. A grant says that some
// peer of the pool may ask; the signature says which.
//
// The same key answers the challenges of every NATS server that the site connects to, and such a server may
// choose what it has signed. A challenge is text, which is never other than UTF-8, so what is signed here
// begins with a byte that no text has. The subject is part of it: it names the request and the pool.
func proven(subject string, body []byte) []byte {
	return append([]byte("\xff"+subject+"\n"), body...)
}

// Sign makes a request about a pool that others know to come from this site. Without a key it is not signed.
func (d Dialer) Sign(subject, pool string, body any) (api.Signed, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return api.Signed{}, fault.New(fault.Internal, "encode request: %w", err)
	}
	signed := api.Signed{Pool: pool, Body: text}
	if d.Key != nil {
		if signed.Signature, err = d.Key.Sign(proven(subject, text)); err != nil {
			return api.Signed{}, fault.New(fault.Internal, "sign request: %w", err)
		}
	}
	return signed, nil
}

// Proves reports whether a request comes from who has a key.
func Proves(r api.Signed, subject, key string) bool {
	public, err := nkeys.FromPublicKey(key)
	return err == nil && public.Verify(proven(subject, r.Body), r.Signature) == nil
}
