package conformance

import (
	"context"
	"errors"
	"sync/atomic"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/value"
)

var errInjected = errors.New("injected fault")

// A replaceableTransformer lets a test change how an open store encrypts values.
type replaceableTransformer struct {
	current atomic.Pointer[value.Transformer]
}

func (r *replaceableTransformer) replace(next value.Transformer) { r.current.Store(&next) }

func (r *replaceableTransformer) TransformFromStorage(
	ctx context.Context, stored []byte, key value.Context,
) ([]byte, bool, error) {
	return (*r.current.Load()).TransformFromStorage(ctx, stored, key)
}

func (r *replaceableTransformer) TransformToStorage(
	ctx context.Context, plain []byte, key value.Context,
) ([]byte, error) {
	return (*r.current.Load()).TransformToStorage(ctx, plain, key)
}

type unreadable struct{ value.Transformer }

func (unreadable) TransformFromStorage(
	context.Context, []byte, value.Context,
) ([]byte, bool, error) {
	return nil, false, errInjected
}

// corruptObjectError returns an error of the private type that the store treats as corruption.
func corruptObjectError(ctx context.Context) error {
	transformer := etcd3.WithCorruptObjErrorHandlingTransformer(unreadable{})
	_, _, err := transformer.TransformFromStorage(ctx, nil, nil)
	return err
}

type breakableCodec struct {
	runtime.Codec
	broken atomic.Bool
}

func (c *breakableCodec) Decode(
	encoded []byte, kind *schema.GroupVersionKind, target runtime.Object,
) (runtime.Object, *schema.GroupVersionKind, error) {
	if c.broken.Load() {
		return nil, nil, errInjected
	}
	return c.Codec.Decode(encoded, kind, target)
}
