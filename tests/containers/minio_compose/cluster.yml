# Four nodes that find themselves by their host names, with the default credentials.
x-node: &node
  image: minio/minio
  command: server --console-address ":9001" http://minio{1...4}/data{1...2}
  healthcheck:
    test: ["CMD", "mc", "ready", "local"]
services:
  minio1: {<<: *node, hostname: minio1, volumes: ["data1-1:/data1", "data1-2:/data2"]}
  minio2: {<<: *node, hostname: minio2, volumes: ["data2-1:/data1", "data2-2:/data2"]}
  minio3: {<<: *node, hostname: minio3, volumes: ["data3-1:/data1", "data3-2:/data2"]}
  minio4: {<<: *node, hostname: minio4, volumes: ["data4-1:/data1", "data4-2:/data2"]}
volumes: {data1-1: , data1-2: , data2-1: , data2-2: , data3-1: , data3-2: , data4-1: , data4-2: }
