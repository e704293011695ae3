# An image with the kvorum and clerk commands: docker build -f deploy/Dockerfile -t kvorum .
FROM python:3.11-slim
COPY . /kvorum
RUN pip install --no-cache-dir '/kvorum[etcd]' && rm -r /kvorum
ENTRYPOINT ["kvorum"]
