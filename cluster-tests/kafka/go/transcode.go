package main

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"os"
	"strings"

	"github.com/linkedin/goavro/v2"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// transcode reads lines with a subject and a record in base64. It decodes each record with the schema that the record names, and
// prints its value as a record of the subject's latest schema.
func transcode(url, format string) {
	client, err := sr.NewClient(sr.URLs(url))
	check(err)
	ctx := sr.WithParams(context.Background(), sr.Format(format))
	var header sr.ConfluentHeader
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		subject, encoded, _ := strings.Cut(lines.Text(), " ")
		id, body, err := header.DecodeID(must(base64.StdEncoding.DecodeString(encoded)))
		check(err)
		from, to := must(client.SchemaByID(ctx, id)), must(client.SchemaByVersion(ctx, subject, -1))
		var indexes []int
		if from.Type == sr.TypeProtobuf {
			indexes, body = transcodeMessage(fileOf(ctx, client, "from", from), fileOf(ctx, client, "to", to.Schema), body)
		} else {
			value, _, err := must(goavro.NewCodec(from.Schema)).NativeFromBinary(body)
			check(err)
			body = must(must(goavro.NewCodec(to.Schema.Schema)).BinaryFromNative(nil, value))
		}
		fmt.Println(base64.StdEncoding.EncodeToString(append(must(header.AppendEncode(nil, to.ID, indexes)), body...)))
	}
	check(lines.Err())
}

func fileOf(ctx context.Context, client *sr.Client, name string, schema sr.Schema) protoreflect.FileDescriptor {
	var imports protoregistry.Files
	for _, one := range schema.References {
		imported := must(client.SchemaByVersion(ctx, one.Subject, one.Version))
		check(imports.RegisterFile(fileOf(ctx, client, one.Name, imported.Schema)))
	}
	var file descriptorpb.FileDescriptorProto
	check(proto.Unmarshal(must(base64.StdEncoding.DecodeString(schema.Schema)), &file))
	file.Name = &name
	return must(protodesc.NewFile(&file, &imports))
}

// transcodeMessage takes a body that starts with its indexes in one file, and returns its indexes in the other.
func transcodeMessage(from, to protoreflect.FileDescriptor, body []byte) ([]int, []byte) {
	indexes, body, err := new(sr.ConfluentHeader).DecodeIndex(body, 10)
	check(err)
	var read protoreflect.MessageDescriptor
	sources, targets := from.Messages(), to.Messages()
	for at, index := range indexes {
		read = sources.Get(index)
		written := targets.ByName(read.Name())
		indexes[at], sources, targets = written.Index(), read.Messages(), written.Messages()
	}
	message := dynamicpb.NewMessage(read)
	check(proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(body, message))
	return indexes, must(proto.Marshal(message))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
