"""The metadata service of EC2 for the instances of moto: the master at 10.0.0.10, a worker at any other address.

Once it runs, moto checks signatures and permissions. A POST ends that, and a DELETE terminates the worker.
"""

import base64
import http.server
import json
import urllib.request

import boto3

MOTO = "http://127.0.0.1:5000"
session = boto3.Session("test", "test", region_name="eu-west-1")
ec2, iam, sts = (session.client(name, endpoint_url=MOTO) for name in ["ec2", "iam", "sts"])


def check_requests_after(count):
    urllib.request.urlopen(urllib.request.Request(f"{MOTO}/moto-api/reset-auth", count, {"Content-Type": "text/plain"}))


def describe(instance):
    name, zone = instance["InstanceId"], instance["Placement"]["AvailabilityZone"]
    is_master = instance["PrivateIpAddress"] == "10.0.0.10"
    if is_master:
        user_data = ec2.describe_instance_attribute(InstanceId=name, Attribute="userData")["UserData"]["Value"]
        profile = instance["IamInstanceProfile"]["Arn"].split("/")[-1]
    else:
        template = ec2.describe_launch_templates()["LaunchTemplates"][0]["LaunchTemplateId"]
        data = ec2.describe_launch_template_versions(LaunchTemplateId=template)["LaunchTemplateVersions"][-1]["LaunchTemplateData"]
        user_data, profile = data["UserData"], data["IamInstanceProfile"]["Name"]
    role = iam.get_instance_profile(InstanceProfileName=profile)["InstanceProfile"]["Roles"][0]["Arn"]
    keys = sts.assume_role(RoleArn=role, RoleSessionName=name)["Credentials"]
    return is_master, {
        "id": name,
        "user-data": base64.b64decode(user_data).decode(),
        "meta-data/local-hostname": f"ip-{instance['PrivateIpAddress'].replace('.', '-')}.eu-west-1.compute.internal",
        "meta-data/iam/security-credentials/": "role",
        "meta-data/iam/security-credentials/role": json.dumps({**keys, "Token": keys["SessionToken"]}, default=str),
        "dynamic/instance-identity/document": json.dumps(
            {"instanceId": name, "accountId": role.split(":")[4], "region": zone[:-1], "availabilityZone": zone, "instanceType": instance["InstanceType"]}
        ),
    }


instances = dict(describe(i) for r in ec2.describe_instances()["Reservations"] for i in r["Instances"])
check_requests_after(b"0")


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def answer(self, status, text):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_PUT(self):
        self.answer(200, "session")

    def do_GET(self):
        if self.headers["X-aws-ec2-metadata-token"] != "session":
            return self.answer(401, "")
        value = instances[self.client_address[0] == "10.0.0.10"].get(self.path.removeprefix("/latest/"))
        self.answer(200 if value else 404, value or "")

    def do_DELETE(self):
        check_requests_after(b"1")
        ec2.terminate_instances(InstanceIds=[instances[False]["id"]])
        self.answer(200, "")

    def do_POST(self):
        check_requests_after(b"inf")
        self.answer(200, "")


http.server.ThreadingHTTPServer(("169.254.169.254", 80), Handler).serve_forever()
