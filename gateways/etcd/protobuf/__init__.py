"""The messages of etcd's API: .proto files written for Kvorum, and the code generated from them.

After changing a .proto file, run this from the root of the repository:

    cd build/editable
    protoc -I . --python_out=. --pyi_out=. kvorum/gateways/etcd/protobuf/*.proto
"""
