package peers

import (
	"encoding/json"

	"github.com/nats-io/nkeys"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// signedBytes returns the bytes that are signed for a request from site to site, with the key that the site connects
// with. A grant proves that some peer of the pool sent the request; the signature proves which.
//
// The same key signs the nonces of every NATS server that the site connects to, and such a server may choose its nonce.
// A nonce is always UTF-8 text, so these bytes begin with a byte that no text has. They include the subject, which
// names the request and the pool.
func signedBytes(subject string, body []byte) []byte {
	return append([]byte("\xff"+subject+"\n"), body...)
}

// Sign builds a request about a pool that other sites can attribute to this site. Without a key it is not signed.
func (d Dialer) Sign(subject, pool string, body any) (api.Signed, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return api.Signed{}, fault.New(fault.Internal, "encode request: %w", err)
	}
	signed := api.Signed{Pool: pool, Body: text}
	if d.Key != nil {
		if signed.Signature, err = d.Key.Sign(signedBytes(subject, text)); err != nil {
			return api.Signed{}, fault.New(fault.Internal, "sign request: %w", err)
		}
	}
	return signed, nil
}

// Proves reports whether a request was signed with a key.
func Proves(r api.Signed, subject, key string) bool {
	public, err := nkeys.FromPublicKey(key)
	return err == nil && public.Verify(signedBytes(subject, r.Body), r.Signature) == nil
}
