from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("ratings", "0001_brew"),)
    operations = (
        migrations.CreateModel(
            name="Rating",
            fields=[
                ("id", models.TextField(primary_key=True, serialize=False)),
                ("customer", models.TextField()),
                ("stars", models.IntegerField()),
            ],
        ),
    )
