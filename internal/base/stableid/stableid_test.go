package stableid

import "testing"

func TestDerivationsNeverChange(t *testing.T) {
	const moveHelper = "urn:tidemark:guest:1tidemark-move-f81d4fae-7dec-11d0-a765-00a0c91e6bf6"
	for _, c := range []struct{ got, want string }{
		{Image("history", 7), "467e8ccd-9439-82b3-8700-99ca41b5cf4a"},
		{Snapshot(1, 2, 3), "5b6b7d2d-8f2b-88a9-a19d-5870ff1f656c"},
		{OfURL("urn:tidemark:guest:1d1"), "a8bcac57-fc82-5581-a2e7-e417787b3543"},
		{OfURL(moveHelper), "fd4ba5ac-3f5e-510d-8d60-81f5537ee99e"},
		{OfHost("east"), "5ed565e0-51f0-566d-9c98-e0cc3c1d3142"},
	} {
		if c.got != c.want {
			t.Errorf("%s, want %s", c.got, c.want)
		}
	}
}
