// Package api defines the subjects and bodies of the requests that a site serves. Package rpc carries them.
//
// Requests are not stored. A request that changes something is answered only after the fact that records the change is
// durable.
package api
