from django.db import migrations, models


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            name="Rating",
            fields=[
                ("id", models.TextField(primary_key=True, serialize=False)),
                ("customer", models.TextField()),
                ("stars", models.IntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Reward",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("customer", models.TextField()),
            ],
        ),
    )
