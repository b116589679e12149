// Package api declares the requests that a site serves, and defines their bodies. Package rpc carries them.
//
// A declaration has the types, the name, the exchange, the first release that serves it, and each [Trait]. A caller sends
// it to a [Target], and a service makes a handler from it:
//
//	var SnapList = OfHost[ImageRequest, []Snapshot]("snap.list", rpc.Plain, Repeatable|Monitor|Driver)
//
//	all, err := api.SnapList.Call(ctx, api.ToHost(nc, id), api.ImageRequest{Image: name})
//	handler := api.SnapList.Handle(id, listSnapshots)
//
// Requests are not stored. A request that changes something is answered only after the fact that records the change is
// durable.
package api
